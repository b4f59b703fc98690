-- Builds the globals that scripts see: those of Lua 5.1 that Redis offers, and `redis`.
-- Nothing in them can be changed, so one script leaves nothing behind for the next.
local command, sha1hex, OUT_OF_MEMORY = ...

-- An interrupt cannot stop a search or a sort that runs in C. A search takes at most the product of
-- the two lengths between interrupts, and a sort is interrupted in its comparison function.
local SEARCH_STEPS_MAX = 2 ^ 27
for _, name in { "find", "gmatch", "gsub", "match" } do
    local search = string[name]
    string[name] = function(text, pattern, ...)
        if type(text) == "string" and type(pattern) == "string" and #text * #pattern > SEARCH_STEPS_MAX then
            error("the string and the pattern are too long to search", 2)
        end
        return search(text, pattern, ...)
    end
end

local function less(a, b)
    return a < b
end

local function sort(list, comes_first)
    comes_first = comes_first or less
    table.sort(list, function(a, b)
        return comes_first(a, b)
    end)
end

local function is_error(value)
    return type(value) == "table" and type(rawget(value, "err")) == "string"
end

-- As in Redis, `pcall` returns the error of a command as a string.
local function unwrap(succeeded, ...)
    if not succeeded and is_error(...) then
        return false, (...).err
    end
    return succeeded, ...
end

-- Whether the running script has caught a failed allocation. The machine resets it for each script.
local run = { has_caught = false }

local function note_caught(succeeded, ...)
    if not succeeded and (...) == OUT_OF_MEMORY then
        run.has_caught = true
    end
    return succeeded, ...
end

local function nothing() end

local redis = table.freeze({
    call = function(...)
        local reply = command(...)
        if is_error(reply) then
            error(reply)
        end
        return reply
    end,
    pcall = command,
    sha1hex = sha1hex,
    status_reply = function(text)
        return { ok = text }
    end,
    error_reply = function(text)
        text = string.gsub(text, "^%-", "")
        return { err = if string.find(text, " ") then text else "ERR " .. text }
    end,
    replicate_commands = function()
        return true
    end,
    log = nothing,
    LOG_DEBUG = 0,
    LOG_VERBOSE = 1,
    LOG_NOTICE = 2,
    LOG_WARNING = 3,
})

string.pack, string.packsize, string.unpack, string.split = nil, nil, nil, nil
table.freeze(getmetatable(""))

local globals = {
    _VERSION = "Lua 5.1",
    redis = redis,
    server = redis,
    math = table.freeze(math),
    string = table.freeze(string),
    table = table.freeze({
        concat = table.concat,
        getn = table.getn,
        insert = table.insert,
        maxn = table.maxn,
        remove = table.remove,
        sort = sort,
    }),
    pcall = function(...)
        return unwrap(note_caught(pcall(...)))
    end,
    xpcall = function(...)
        return note_caught(xpcall(...))
    end,
    tostring = function(value)
        return if type(value) == "number" then string.format("%.14g", value) else tostring(value)
    end,
    assert = assert,
    error = error,
    getmetatable = getmetatable,
    ipairs = ipairs,
    next = next,
    pairs = pairs,
    rawequal = rawequal,
    rawget = rawget,
    rawset = rawset,
    select = select,
    setmetatable = setmetatable,
    tonumber = tonumber,
    type = type,
    unpack = unpack,
}
globals._G = globals

-- Handles an uncaught error. If the script itself has raised Luau's value for a failed allocation, that
-- becomes an ordinary error reply, unless the script passes on a failure that it has caught.
local function on_error(raised)
    if raised == OUT_OF_MEMORY and not run.has_caught and debug.info(2, "f") == error then
        return { err = "ERR " .. raised }
    end
    return raised
end

return table.freeze(setmetatable(globals, table.freeze({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))), on_error, run

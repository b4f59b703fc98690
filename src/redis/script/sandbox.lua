-- Builds the globals that scripts see: those of Lua 5.1 that Redis offers, and `redis`.
-- Nothing in them can be changed, so one script leaves nothing behind for the next.
local command, sha1hex, clock, refuse, cjson, bit, reset_cjson = ...

-- The value that Luau raises when an allocation fails. `xpcall` returns no status code.
local OUT_OF_MEMORY = "not enough memory"
-- The most arguments and results of a built-in function in Lua 5.1. Libraries probe for it.
local STACK_MAX = 8000
local ONLY_IN_REDIS = { "ARGV", "KEYS", "arg", "cmsgpack", "coroutine", "load", "loadstring", "struct" }

local function lacking(name)
    return function()
        refuse(name)
    end
end

-- Lua 5.1 turns a number into a string with 14 digits, and Luau with all of them.
local format, gmatch = string.format, string.gmatch
local function as_text(value)
    return if type(value) == "number" then format("%.14g", value) else value
end

-- A script's `a .. b` is compiled as `a .. __join .. b`, which calls this for `b` and then for `a`.
local join, tail = {}, nil
local function join_operand(left, right)
    local operand = if left == join then right else left
    local kind = type(operand)
    if kind == "number" then
        operand = if operand % 1 == 0 and operand * operand < 1e28 then operand else as_text(operand)
    elseif kind ~= "string" then
        error(`attempt to concatenate a {kind} value`, 2)
    end
    if left == join then
        tail = operand
        return join
    end
    return operand .. tail
end
table.freeze(setmetatable(join, table.freeze({ __concat = join_operand })))

local function concat(list, separator, first, last)
    local texts = {}
    first, last = first or 1, last or rawlen(list)
    for index = first, last do
        texts[index] = as_text(rawget(list, index))
    end
    return table.concat(texts, as_text(separator), first, last)
end

function string.format(pattern, ...)
    local values, index = { ... }, 0
    for kind in gmatch(pattern, "%%[-+ #.%d]*(.)") do
        index += if kind == "%" then 0 else 1
        if kind == "s" or kind == "q" then
            values[index] = as_text(values[index])
        end
    end
    return format(pattern, unpack(values, 1, select("#", ...)))
end

for _, name in { "byte", "len", "lower", "rep", "reverse", "sub", "upper" } do
    local apply = string[name]
    string[name] = function(text, ...)
        return apply(as_text(text), ...)
    end
end

-- In a replacement, Lua 5.1 lets `%` escape any character.
local gsub, log = string.gsub, math.log
function string.gsub(text, pattern, replacement, count)
    if type(replacement) == "string" then
        replacement = gsub(replacement, "%%(%D)", function(escaped)
            return escaped ~= "%" and escaped
        end)
    elseif type(replacement) == "function" or type(replacement) == "table" then
        local given = replacement
        replacement = function(...)
            return as_text(if type(given) == "table" then given[...] else given(...))
        end
    end
    return gsub(text, pattern, as_text(replacement), count)
end

-- Lua 5.1 ignores a base.
function math.log(number)
    return log(number)
end

-- Redis uses rand48, so a seed must give its sequence. The state is kept in two halves of 24 bits.
local HALF, RANDOM_MAX = 2 ^ 24, 2 ^ 31 - 1
local high, low = math.random(HALF - 1), math.random(HALF - 1)
function math.randomseed(seed)
    seed = bit32.bor(seed)
    high, low = seed // 256, seed % 256 * 65536 + 0x330E
end

function math.random(first, last)
    local product = low * 0xECE66D + 11
    high, low = (high * 0xECE66D + low * 0x5DE + product // HALF) % HALF, product % HALF
    local fraction = (high * 128 + low // 2 ^ 17) % RANDOM_MAX / RANDOM_MAX
    if not first then
        return fraction
    end
    first, last = math.modf(if last then first else 1), math.modf(last or first)
    if first > last then
        error("bad argument to 'random' (interval is empty)", 2)
    end
    return fraction * (last - first + 1) // 1 + first
end

-- An interrupt cannot stop a search or a sort that runs in C. A search takes at most the product of
-- the two lengths between interrupts, and a sort is interrupted in its comparison function.
local SEARCH_STEPS_MAX = 2 ^ 27
for _, name in { "find", "gmatch", "gsub", "match" } do
    local search = string[name]
    string[name] = function(text, pattern, ...)
        if type(text) == "string" and type(pattern) == "string" and #text * #pattern > SEARCH_STEPS_MAX then
            refuse("a search whose string and pattern are too long")
        end
        return search(as_text(text), as_text(pattern), ...)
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

-- A function of the host raises an error, as userdata, only at a limit.
local function is_limit(raised)
    return raised == OUT_OF_MEMORY or type(raised) == "userdata" and raised ~= cjson.null
end

local function check_caught(succeeded, ...)
    if not succeeded and is_limit((...)) then
        refuse()
    end
    return succeeded, ...
end

local function ensure(holds, why)
    if not holds then
        error({ err = "ERR " .. why })
    end
end

local function takes_string(convert)
    return function(...)
        local is_valid = select("#", ...) == 1 and type((...)) == "string"
        return if is_valid then convert(...) else { err = "ERR wrong number or type of arguments" }
    end
end

local function to_string(value)
    return if type(value) == "number" then as_text(value) else tostring(value)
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
    sha1hex = function(...)
        ensure(select("#", ...) == 1, "wrong number of arguments")
        local kind = type((...))
        return sha1hex(if kind == "string" or kind == "number" then to_string(...) else "")
    end,
    status_reply = takes_string(function(text)
        return { ok = text }
    end),
    error_reply = takes_string(function(text)
        text = gsub(text, "^%-", "")
        return { err = if string.find(text, " ") then text else "ERR " .. text }
    end),
    setresp = function(version)
        if tonumber(version) == 3 then
            refuse("redis.setresp(3)")
        end
        ensure(tonumber(version) == 2, "RESP version must be 2 or 3.")
    end,
    set_repl = function(flags)
        ensure(flags, "server.set_repl() requires one argument.")
    end,
    replicate_commands = function()
        return true
    end,
    log = function(level, ...)
        ensure(select("#", ...) > 0, "server.log() requires two arguments or more.")
        ensure(table.find({ 0, 1, 2, 3 }, tonumber(level) or -1), "Invalid log level.")
    end,
    acl_check_cmd = lacking("redis.acl_check_cmd"),
    breakpoint = nothing,
    debug = nothing,
    REDIS_VERSION = "7.2.0",
    REDIS_VERSION_NUM = 0x070200,
    REPL_NONE = 0,
    REPL_AOF = 1,
    REPL_REPLICA = 2,
    REPL_SLAVE = 2,
    REPL_ALL = 3,
    LOG_DEBUG = 0,
    LOG_VERBOSE = 1,
    LOG_NOTICE = 2,
    LOG_WARNING = 3,
})

string.pack, string.packsize, string.unpack, string.split = nil, nil, nil, nil
string.gfind, string.dump, math.mod = string.gmatch, lacking("string.dump"), math.fmod
table.freeze(getmetatable(""))

local globals = {
    _VERSION = "Lua 5.1",
    __join = join,
    redis = redis,
    server = redis,
    bit = bit,
    cjson = cjson,
    os = table.freeze({ clock = clock }),
    math = table.freeze(math),
    string = table.freeze(string),
    table = table.freeze({
        concat = concat,
        foreach = table.foreach,
        foreachi = table.foreachi,
        getn = table.getn,
        insert = table.insert,
        maxn = table.maxn,
        remove = table.remove,
        sort = sort,
    }),
    pcall = function(...)
        return unwrap(check_caught(pcall(...)))
    end,
    xpcall = function(body, handler, ...)
        return check_caught(xpcall(body, function(raised)
            if is_limit(raised) then
                return raised
            end
            -- Luau would hide a limit that the handler reaches behind "error in error handling".
            local succeeded, result = check_caught(pcall(handler, raised))
            return if succeeded then result else error(result, 0)
        end, ...))
    end,
    unpack = function(list, ...)
        local first, last = ...
        if (last or rawlen(list)) - (first or 1) + 2 + select("#", ...) > STACK_MAX then
            error("too many results to unpack", 2)
        end
        return unpack(list, ...)
    end,
    collectgarbage = function(option)
        return if option == "count" then gcinfo() else option == "step" or 0
    end,
    gcinfo = gcinfo,
    tostring = to_string,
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
}
globals._G = globals

-- Returns the text and the line of an uncaught error, or nothing at a limit. A script can also raise
-- Luau's value for a failed allocation itself.
local function on_error(raised)
    if is_limit(raised) and debug.info(2, "f") ~= error then
        return nil
    end
    local text = if is_error(raised) then raised.err else "ERR unknown error"
    if type(raised) ~= "table" then
        text = gsub("ERR " .. to_string(raised), " attempt to modify a r", " Attempt to modify a r")
        text = gsub(text, ": attempt to index nil with", ": attempt to index a nil value with")
    end
    local level = 2
    while (debug.info(level, "s") or "user_script") ~= "user_script" do
        level += 1
    end
    return { text, debug.info(level, "l") or 1 }
end

local function start(script, keys, arguments)
    tail = nil
    reset_cjson()
    return xpcall(script, on_error, keys, arguments)
end

return table.freeze(setmetatable(globals, table.freeze({
    __index = function(_, name)
        if table.find(ONLY_IN_REDIS, name) then
            refuse(`the Lua global '{name}'`)
        end
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))), start

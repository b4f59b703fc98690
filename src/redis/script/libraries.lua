-- `cjson` and `bit`. Also returns a function that restores cjson's settings.
local encode, decode, null, refuse = ...

local changed = {}
local cjson = { null = null, _NAME = "cjson", _VERSION = "2.1.0" }

local function checked(value, why)
    return if why then error(why, 3) else value
end

function cjson.encode(...)
    checked(nil, select("#", ...) ~= 1 and "bad argument #1 to 'encode' (expected 1 argument)")
    local depth, digits = cjson.encode_max_depth(), cjson.encode_number_precision()
    return checked(encode((...), depth, digits, cjson.encode_invalid_numbers()))
end

function cjson.decode(text)
    if type(text) ~= "string" and type(text) ~= "number" then
        error(`bad argument #1 to 'decode' (string expected, got {type(text)})`, 2)
    end
    return checked(decode(text, cjson.decode_max_depth()))
end

-- A number can only be lowered.
for name, default in {
    decode_max_depth = 1000,
    encode_max_depth = 1000,
    encode_number_precision = 14,
    encode_invalid_numbers = false,
    encode_keep_buffer = true,
} do
    cjson[name] = function(value)
        if type(value) == type(default) and (type(value) == "boolean" or value >= 1 and value <= default) then
            changed[name] = if type(value) == "number" then value // 1 else value
        elseif value ~= nil then
            refuse(`this value of cjson.{name}`)
        end
        return if changed[name] == nil then default else changed[name]
    end
end

for _, name in { "decode_invalid_numbers", "encode_sparse_array", "new" } do
    cjson[name] = function()
        refuse(`cjson.{name}`)
    end
end

-- Unlike bit32, `bit` rounds to the nearest even integer, has signed results and shifts modulo 32.
local ROUNDER = 2 ^ 52 + 2 ^ 51
local function tobit(number)
    return (number + ROUNDER - ROUNDER + 2 ^ 31) % 2 ^ 32 - 2 ^ 31
end

local bit = { tobit = tobit }
for _, name in { "band", "bor", "bxor" } do
    bit[name] = function(result, ...)
        for index = 1, select("#", ...) do
            result = bit32[name](tobit(result), tobit((select(index, ...))))
        end
        return tobit(result)
    end
end
for name, shift in { lshift = "lshift", rshift = "rshift", arshift = "arshift", rol = "lrotate", ror = "rrotate" } do
    bit[name] = function(number, count)
        return tobit(bit32[shift](tobit(number), tobit(count) % 32))
    end
end
for name, apply in { bnot = bit32.bnot, bswap = bit32.byteswap } do
    bit[name] = function(number)
        return tobit(apply(tobit(number)))
    end
end

function bit.tohex(number, digits)
    digits = tobit(digits or 8)
    local text = string.format(if digits < 0 then "%08X" else "%08x", tobit(number) % 2 ^ 32)
    return text:sub(9 - math.min(math.abs(digits), 8))
end

return table.freeze(cjson), table.freeze(bit), function()
    table.clear(changed)
end

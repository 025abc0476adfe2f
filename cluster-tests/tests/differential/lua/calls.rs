//! Generates calls of library functions as Lua source.

use fastrand::Rng;

use crate::differential::pick_from_list;

/// Expressions in which each `<…>` stands for a list of arguments, with one letter for each: see `random_argument`.
/// An expression that begins with `return` ends the script, so that the conversion into a reply is compared.
const CALL_TEMPLATES: &str = "
    assert(<as>) , error(<ai>) , select(<iaa>) , select('#', <aa>) , tonumber(<s>) , tonumber(<si>) , tostring(<a>)
    type(<a>) , unpack(<tii>) , next(<ti>) , drain(pairs(<t>)) , drain(ipairs(<t>)) , rawequal(<aa>) , rawget(<ta>)
    rawset(<taa>) , getmetatable(<a>) , setmetatable(<tt>) , pcall(<faa>) , pcall(error, <a>) , xpcall(<ff>)
    loadstring(<ss>) , load(<fs>) , type(gcinfo(<>)) , type(collectgarbage(<g>)) , type(os.clock(<>))
    coroutine.resume(coroutine.create(<f>), <aa>) , coroutine.wrap(<f>)(<a>) , coroutine.status(<a>)
    string.byte(<sII>) , string.char(<iii>) , type(string.dump(<f>)) , string.find(<spIa>) , string.find(<sp>)
    string.format(<Fa>) , string.format(<FIs>) , drain(string.gmatch(<sp>)) , string.gsub(<spri>) , string.gsub(<spr>)
    string.len(<s>) , string.lower(<s>) , string.match(<spI>) , string.rep(<si>) , string.reverse(<s>)
    string.sub(<sII>) , string.upper(<s>) , ('abcabc'):find(<pI>) , ('ab'):rep(<i>)
    table.concat(<tsii>) , table.foreach(<tf>) , table.foreachi(<tf>) , table.getn(<t>) , table.maxn(<t>)
    table.setn(<ti>) , changing(table.insert)(<ts>) , changing(table.insert)(<tia>) , changing(table.remove)(<ti>)
    changing(table.sort)(<tf>)
    math.abs(<n>) , math.acos(<n>) , math.asin(<n>) , math.atan(<n>) , math.atan2(<nn>) , math.ceil(<n>)
    math.cos(<n>) , math.cosh(<n>) , math.deg(<n>) , math.exp(<n>) , math.floor(<n>) , math.fmod(<nn>)
    math.frexp(<n>) , math.ldexp(<ni>) , math.log(<n>) , math.log10(<n>) , math.max(<nnn>) , math.min(<nnn>)
    math.mod(<nn>) , math.modf(<n>) , math.pow(<nn>) , math.rad(<n>) , math.random(<ii>) , math.sin(<n>)
    math.randomseed(<I>) or math.random(1000) , math.sinh(<n>) , math.sqrt(<n>) , math.tan(<n>) , math.tanh(<n>)
    bit.arshift(<nn>) , bit.band(<nnn>) , bit.bnot(<n>) , bit.bor(<nnn>) , bit.bswap(<n>) , bit.bxor(<nnn>)
    bit.lshift(<nn>) , bit.rol(<nn>) , bit.ror(<nn>) , bit.rshift(<nn>) , bit.tobit(<n>) , bit.tohex(<ni>)
    cjson.encode(<v>) , cjson.decode(<j>) , cjson.decode(cjson.encode(<v>)) , cjson.new(<>).encode(<v>)
    cjson.encode_max_depth(<i>), cjson.encode({{{1}}}) , cjson.decode_max_depth(<i>), cjson.decode('[[[1]]]')
    cjson.encode_number_precision(<i>), cjson.encode(1/3) , cjson.encode_keep_buffer(<o>)
    cjson.encode_invalid_numbers(<o>), cjson.encode(<n>) , cjson.decode_invalid_numbers(<o>), cjson.decode(<j>)
    {cjson.encode_sparse_array(<oii>)}, cjson.encode({[12]=1})
    cmsgpack.pack(<vv>) , cmsgpack.unpack(<m>) , cmsgpack.unpack(cmsgpack.pack(<vv>)) , cmsgpack.unpack_one(<mi>)
    cmsgpack.unpack_limit(<mii>)
    struct.pack(<SIII>) , struct.pack(<SsI>) , struct.size(<S>) , struct.unpack(<Sbi>) , struct.unpack(<Sb>)
    redis.call(<ca>) , redis.pcall(<ca>) , redis.call('echo', <n>) , redis.error_reply(<e>) , redis.status_reply(<e>)
    redis.sha1hex(<s>) , redis.log(<is>) , redis.setresp(<i>), redis.call('get', 'none') , redis.set_repl(<i>)
    redis.acl_check_cmd(<cs>) , redis.replicate_commands(<>) , redis.breakpoint(<>) , redis.debug(<a>)
    return <t> , return <I> , return <R> , return redis.setresp(3) or select(1, <R>)
    return error(<e>) , return error(<R>)";

const INTEGERS: &str = "0 , 1 , 1 , 2 , 2 , 3 , 4 , 7 , 16 , 65 , 256 , -1 , -2 , -9 , 0.5 , 2.5 , -1.5 , '2' , ' 3 '";
/// These integers fit into 64 bits. C does not define the conversion of larger numbers into integers.
const LARGE_INTEGERS: &str = "65536 , -32769 , 2^31-1 , 2^31 , -2^31 , 2^32-1 , 2^32+2 , 2^53 , -2^53 , '0x10' , '1e2'";
const FLOATS: &str = "0/0 , 1/0 , -1/0 , -1/(1/0) , 1e308 , -1e100 , 2^63 , -2^63 , 2^64 , 1e15 , 1e-7 , 0.1 , 1/3";
const STRINGS: &str = r#"
    '' , 'a' , 'abcabc' , 'Hello, World' , ' x y ' , 'a\0b' , '\255\128' , '\195\169' , '10' , '-7.5' , '1e' , 'ff'
    'f(a(b)c)d' , 'k=v;x=12' , 'a\r\nb\t' , '"/\\\127' , 'return 1'"#;
/// Lua tables to pass as arguments. No table has two string keys, because the order of such keys would depend on the
/// hash function.
const TABLES: &str = "
    {} , {1,2,3} , {3,1,2} , {'b','a','c'} , {1,'a',true} , {1,nil,3} , {a=1} , {1,2,a='x'} , {[0]=1} , {[-1]=1}
    {[1.5]=1} , {[5]=1} , {[20]=1} , {[true]=1} , {{1},{a={}}} , {cjson.null} , {type} , {__metatable=1}
    setmetatable({},{__index={7}}) , setmetatable({},{__tostring=function() return 'shown' end})";
/// Lua functions to pass as arguments. No function returns a string when called without arguments, because `load` would
/// call such a function for ever.
const FUNCTIONS: &str = "
    function() end , function(...) return ... end , function(a,b) return b and a>b end , function() return {} end
    function() error('failed') end , function() error({err='MY failure'}) end , function() error({1}) end
    function() return redis.call('get') end , string.upper";
const NILS_AND_BOOLEANS: &str = "nil , nil , true , false , cjson.null";
const PATTERN_PARTS: &str = r"
    a , b , c , . , %a , %d , %s , %w , %W , %z , [a-c] , [^b] , * , + , - , ? , ^ , $ , ( , ) , () , (.) , (%a+)
    %1 , %b() , %f[%w] , % , [ , \0";
const FORMAT_PARTS: &str = "%d , %5d , %-5s , %.2s , %s , %q , %x , %c , %g , %.3f , %e , %% , %i , %y , % , %100d , x";
const STRUCT_PARTS: &str = "
    < , > , = , ! , !4 , !3 , b , B , h , H , l , L , T , i , I , i1 , i3 , I3 , i8 , I8 , i33 , f , d , s , c , c0
    c3 , x , y , \\32";
const JSON_FRAGMENTS: &str = r#"
    1 , -0 , 1.5e3 , 1e999 , 01 , 0x1f , +1 , .5 , 1. , - , nan , -inf , Infinity , true , false , null , nul , "a" , ""
    "\\u00e9" , "\\ud83d\\ude00" , "\\ud83d" , "\\u0000" , "\\u12" , "\\n\\/" , "\\x" , "\255" , "\n" , "a , [] , {}
    12345678901234567890 , \000 , \032 , ] , } , :"#;
const MSGPACK_PARTS: &str = r"
    \0 , \1 , \127 , \255 , \192 , \193 , \194 , \195 , \144 , \145 , \146 , \128 , \129 , \161a , \163a , \196\1a
    \204\200 , \205\1\2 , \206\255\0\0\1 , \207\255\0\0\0\0\0\0\1 , \208\200 , \209\255\1 , \210\128\0\0\0 , \217\1a
    \211\255\0\0\0\0\0\0\1 , \202\63\192\0\0 , \203\127\248\0\0\0\0\0\0 , \218\0\1a , \220\0\1 , \222\0\1 , \212\1\1";
const REPLY_LITERALS: &str = r"
    {ok='fine'} , {ok=1} , {ok='a\r\nb'} , {err='MY failure'} , {err='word'} , {err=''} , {err=1} , {double=1.5}
    {double='1'} , {double=1/0} , {map={a=1}} , {set={a=1}} , {big_number='12'} , {1,{err='MY failure'},false,2.9}
    {verbatim_string={format='txt',string='a'}} , true , false";

/// Picks a random template, and returns it with a call that is generated from it.
pub(super) fn generate(rng: &mut Rng) -> (&'static str, String) {
    let form = pick_from_list(rng, CALL_TEMPLATES);
    let parts = form.split(['<', '>']).enumerate();
    let call: String =
        parts.map(|(at, part)| if at % 2 == 0 { part.to_owned() } else { random_argument_list(rng, part) }).collect();
    (form, call.replace(", )", ")"))
}

fn random_argument_list(rng: &mut Rng, kinds: &str) -> String {
    let mut kinds: Vec<char> = kinds.chars().collect();
    match rng.u8(..10) {
        0 | 1 => kinds.truncate(rng.usize(..=kinds.len())),
        2 => kinds.push('i'),
        _ => {}
    }
    let mut argument_or_misfit = |kind| match rng.u8(..7) {
        0 => argument_of_any_type(rng),
        _ => random_argument(rng, kind),
    };
    kinds.into_iter().map(&mut argument_or_misfit).collect::<Vec<_>>().join(", ")
}

/// A value of a random type, to pass in place of any argument. It is never one of `LARGE_INTEGERS` or `FLOATS`.
fn argument_of_any_type(rng: &mut Rng) -> String {
    let choices = [NILS_AND_BOOLEANS, NILS_AND_BOOLEANS, INTEGERS, STRINGS, TABLES, FUNCTIONS][rng.usize(..6)];
    pick_from_list(rng, choices).to_owned()
}

fn random_argument(rng: &mut Rng, kind: char) -> String {
    let one_of = |rng: &mut Rng, lists: &[&str]| {
        let choices = lists[rng.usize(..lists.len())];
        pick_from_list(rng, choices).to_owned()
    };
    let joined = |rng: &mut Rng, parts| {
        format!("'{}'", (0..rng.u8(1..4)).map(|_| pick_from_list(rng, parts)).collect::<String>())
    };
    match kind {
        'a' => one_of(rng, &[NILS_AND_BOOLEANS, INTEGERS, LARGE_INTEGERS, FLOATS, STRINGS, TABLES, FUNCTIONS]),
        'b' => one_of(rng, &[STRINGS, r"'\3abc\0\1\2\3\4\5\6\7\8\9' , '\255\254\253\252\251\250\249\248\247\0'"]),
        'c' => one_of(rng, &["'echo' , 'ping' , 'get' , 'strlen' , 'nothing' , 'multi' , 'client'"]),
        'e' => one_of(rng, &[STRINGS, r"'MY failure' , '-MY failure' , '-word' , '-' , 'MY a\r\n' , '\nMY a'"]),
        'f' => one_of(rng, &[FUNCTIONS]),
        'F' => joined(rng, FORMAT_PARTS),
        'g' => one_of(rng, &["'count' , 'step' , 'restart' , 'nothing'"]),
        'i' => one_of(rng, &[INTEGERS]),
        'I' => one_of(rng, &[INTEGERS, INTEGERS, LARGE_INTEGERS]),
        'j' => format!("'{}'", random_json(rng)),
        'm' => joined(rng, MSGPACK_PARTS),
        'n' => one_of(rng, &[INTEGERS, LARGE_INTEGERS, FLOATS]),
        'o' => one_of(rng, &["true , false , 'on' , 'off' , 'null'"]),
        'p' => joined(rng, PATTERN_PARTS),
        'r' => one_of(rng, &["'x' , '%0%0' , '<%1>' , '%2' , '%' , '%%' , 7 , {a='A'} , {a=true}", FUNCTIONS]),
        'R' => one_of(rng, &[REPLY_LITERALS]),
        's' => one_of(rng, &[STRINGS]),
        'S' => joined(rng, STRUCT_PARTS),
        't' => one_of(rng, &[TABLES]),
        'v' => match rng.u8(..20) {
            0 => one_of(rng, &["nested(16) , nested(17) , ('x'):rep(32) , ('x'):rep(256)"]),
            1..5 => format!("{{{}, {}}}", random_argument(rng, 'v'), random_argument(rng, 'a')),
            5..7 => format!("{{[{}]={}}}", one_of(rng, &[STRINGS, INTEGERS]), random_argument(rng, 'v')),
            _ => random_argument(rng, 'a'),
        },
        _ => panic!("no arguments of the kind {kind}"),
    }
}

fn random_json(rng: &mut Rng) -> String {
    match rng.u8(..10) {
        0 | 1 => format!("[{}, {}]", random_json(rng), random_json(rng)),
        2 => format!(r#"{{"k":{}}}"#, random_json(rng)),
        3 => format!("{{{}:{}}}", pick_from_list(rng, JSON_FRAGMENTS), random_json(rng)),
        4 => format!("{}{}", random_json(rng), pick_from_list(rng, JSON_FRAGMENTS)),
        _ => pick_from_list(rng, JSON_FRAGMENTS).to_owned(),
    }
}

//! Errors for what Redis has and Coterie lacks.
//!
//! Clients probe for server features and expect `ERR unknown command`. A command on data is no probe,
//! so it gets a [refusal](Error::refusal).

use super::reply::{Error, ErrorKind, is, quoted};

const DATA_COMMANDS: &str = "\
    bitfield bitfield_ro bitop blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin copy \
    delex delifeq digest dump fcall fcall_ro function geoadd geodist geohash geopos georadius \
    georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore hexpire hexpireat \
    hexpiretime hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl lcs \
    lmpop migrate move msetex object pfadd pfcount pfmerge randomkey restore sdiff sdiffstore \
    sinter sintercard sinterstore sort sort_ro sunion sunionstore swapdb vadd vcard vdim vemb \
    vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xack xackdel xadd \
    xautoclaim xclaim xdel xdelex xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange \
    xsetid xtrim zdiff zdiffstore zinter zintercard zinterstore zmpop zrangestore zunion zunionstore";

/// Whether Redis has this command on data, and Coterie does not. Those of modules contain a dot.
pub(super) fn is_data_command(name: &[u8]) -> bool {
    name.contains(&b'.') || DATA_COMMANDS.split(' ').any(|known| is(name, known))
}

/// The error for a name that is not in the command table.
pub fn unknown_command(name: &[u8]) -> Error {
    unknown(if is_data_command(name) { ErrorKind::Refused } else { ErrorKind::Generic }, name)
}

/// The error for a command on data that is not supported.
pub(super) fn unknown_data_command(name: &[u8]) -> Error {
    unknown(ErrorKind::Refused, name)
}

fn unknown(kind: ErrorKind, name: &[u8]) -> Error {
    let why = format!("unknown command '{}', or not supported by Coterie", quoted(name));
    Error::new(kind, why).with_unsupported(quoted(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::COMMANDS;

    #[test]
    fn data_commands_are_refused_and_probes_are_unknown() {
        for (name, is_refusal) in [("XADD", true), ("JSON.SET", true), ("Config", false)] {
            let error = unknown_command(name.as_bytes());
            assert_eq!(error.is_refusal(), is_refusal, "{name}");
            assert_eq!(error.unsupported(), Some(name));
        }
        let error = Error::subcommand(&["client".into(), "LIST".into()]);
        assert_eq!(error.unsupported(), Some("CLIENT|LIST"));
        assert!(!COMMANDS.iter().any(|command| is_data_command(command.name.as_bytes())));
    }
}

//! The `coterie` command.
//!
//! ```text
//!   main ─▶ Cli (flags) ─▶ one module for each command ─▶ Exit or an error ─▶ message and exit code
//!
//!   data         get, set, delete, query, scan, register, import and export
//!   operations   serve, local, init, security, backup, restore, and changes to the ring
//!   diagnosis    status, top, explain, ring, hints, probe, config, bench and demo
//!   harness      nodes as child processes, and load: for local, demo and bench
//!   support      shared flags, credentials, the terminal and exit codes
//! ```
//!
//! Data goes to standard output, everything else to standard error. A reader that goes away
//! (`| head`) ends a command quietly.

mod data;
pub mod diagnosis;
pub mod harness;
mod operations;
pub mod support;

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use coterie_client::security::secrets::redact;
use coterie_node::server::COMMIT;

use self::data::{export, import, kv, query, register, scan};
use self::diagnosis::{bench, demo, explain, hints, probe, ring, settings, status, top};
use self::operations::{
    accept_rollback, admin_commands, backup, can_restart, completions, heal, init, local, plan,
    repair, restore, salvage, security, serve, zone_lookup,
};
use self::support::exit::Exit;
use self::support::runtime::on_one_thread;
use self::support::{args, exit, failure, help, term};

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = COMMIT.get().filter(|hash| !hash.is_empty()).map(|hash| format!(" ({hash})"));
    format!("{}{}", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default())
});

/// A leaderless, Dynamo-style replicated key-value store
#[derive(Parser, Debug)]
#[command(
    name = "coterie",
    version = VERSION.as_str(),
    propagate_version = true,
    max_term_width = 100,
    after_help = "\
Exit codes: 0 success, 1 error, 2 usage error, 3 not found, 4 unavailable or degraded, 5 the
outcome of a write is unknown, 6 a condition did not hold, 7 a lock was lost, 8 a backup, export
or scan is torn or incomplete, 9 a key is in conflict. With -o json, a command that fails prints
one JSON object on standard error.

Examples:
  coterie demo                        kill a node under load and verify that no write is lost
  coterie local                       run a three-node cluster on this machine
  coterie set greeting hello && coterie get greeting
  coterie status                      check the cluster's health
  coterie explain greeting            compare the replicas of a key"
)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    Serve(serve::ServeArgs),
    Init(init::InitArgs),
    Local(local::LocalArgs),
    Demo(demo::DemoArgs),
    Get(kv::GetArgs),
    #[command(visible_alias = "put")]
    Set(kv::SetArgs),
    #[command(visible_alias = "del")]
    Delete(kv::DeleteArgs),
    Query(query::QueryArgs),
    DeleteRange(query::DeleteRangeArgs),
    Scan(scan::ScanArgs),
    Register(register::RegisterArgs),
    Import(Box<import::ImportArgs>),
    Export(export::ExportArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Salvage(salvage::SalvageArgs),
    Status(status::StatusArgs),
    Top(top::TopArgs),
    Members(status::MembersArgs),
    Probe(probe::ProbeArgs),
    Ring(ring::RingArgs),
    Plan(plan::PlanArgs),
    Apply(admin_commands::ApplyArgs),
    Decommission(admin_commands::DecommissionArgs),
    Remove(admin_commands::RemoveArgs),
    Heal(heal::HealArgs),
    AcceptRollback(accept_rollback::AcceptRollbackArgs),
    CanRestart(can_restart::CanRestartArgs),
    Locate(ring::LocateArgs),
    Explain(explain::ExplainArgs),
    Hints(hints::HintsArgs),
    Repair(repair::RepairArgs),
    Security(security::SecurityArgs),
    Config(settings::ConfigArgs),
    Bench(bench::BenchArgs),
    Completions(completions::CompletionsArgs),
}

/// Parses the flags of this process, runs the command and reports how it ended.
///
/// `commit` labels this build in `--version` and in the status of a node.
pub fn main(commit: &'static str) -> ExitCode {
    // Huge pages stay off unless `serve` finds that the node's memory budget is large enough for them.
    coterie_node::config::budget::allocator::start_small();
    COMMIT.get_or_init(|| commit);
    let words: Vec<OsString> = std::env::args_os().collect();
    // A pod's init container looks up its zone through `--version`, which an older image accepts too.
    if words.get(1).is_some_and(|word| word == "--version") {
        zone_lookup::run_if_asked();
    }
    let json = failure::asks_for_json(&words);
    let cli = match parse(&words) {
        Ok(cli) => cli,
        Err(error) if json && error.use_stderr() => {
            term::note(failure::usage_json(&error));
            return Exit::Usage.into();
        }
        Err(error) if error.use_stderr() => return usage_error(error, &words),
        Err(error) => error.exit(),
    };
    match run(cli) {
        Ok(code) => code,
        Err(error) if exit::is_broken_pipe(&error) => Exit::Ok.into(),
        Err(error) => {
            term::note(if json { failure::json(&error) } else { failure::text(&error) });
            exit::of_error(&error).into()
        }
    }
}

fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    let mut command = help::by_task(args::ignoring_case(Cli::command()));
    let matches = command.try_get_matches_from_mut(words).map_err(suggest_command)?;
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

/// Prints a usage error. It quotes arguments, which may be secrets, or keys with control characters.
fn usage_error(error: clap::Error, words: &[OsString]) -> ExitCode {
    let shown = |word: &OsString| term::shown(word.as_encoded_bytes()).into();
    let shown: Vec<OsString> = words.iter().map(shown).collect();
    let text = error.to_string();
    if (!term::is_watched() || shown == words) && redact(&text) == text {
        error.exit();
    }
    // clap mixes its own colour codes with the arguments, so let it quote the escaped ones.
    let escaped = parse(&shown).err().filter(|escaped| escaped.kind() == error.kind());
    term::note(escaped.unwrap_or(error).to_string().trim_end());
    Exit::Usage.into()
}

/// Corrects clap's suggestion for an unknown command, where the closest spelling misleads.
fn suggest_command(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    match name.as_str() {
        // `rm` is closest to `remove`, which removes a node. The user wants to delete a key.
        "rm" => {
            let delete = ContextValue::String("delete".to_owned());
            error.insert(ContextKind::SuggestedSubcommand, delete);
        }
        "sim" => {
            let tip = "in the source tree, run the simulator with `cargo run -p coterie-sim`";
            error.remove(ContextKind::SuggestedSubcommand);
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        _ => {}
    }
    error
}

fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    // Files that a command creates are private to the user. `register` is exempt, because the commands that it runs
    // would inherit that umask.
    if !matches!(cli.command, Command::Register(_)) {
        coterie_base::files::private::set_umask();
    }
    let exit = match cli.command {
        Command::Serve(args) => serve::serve(&args),
        Command::Init(args) => on_one_thread(init::init(args)),
        Command::Local(args) => on_one_thread(local::local(args)),
        Command::Demo(args) => on_one_thread(demo::demo(args)),
        Command::Get(args) => on_one_thread(kv::get(args)),
        Command::Set(args) => on_one_thread(kv::set(args)),
        Command::Delete(args) => on_one_thread(kv::delete(args)),
        Command::Query(args) => on_one_thread(query::query(args)),
        Command::DeleteRange(args) => on_one_thread(query::delete_range(args)),
        Command::Scan(args) => on_one_thread(scan::scan(args)),
        // It has exit codes that `Exit` lacks.
        Command::Register(args) => return on_one_thread(register::register(args)),
        Command::Import(args) => on_one_thread(import::import(*args)),
        Command::Export(args) => on_one_thread(export::export(args)),
        Command::Backup(args) => return on_one_thread(backup::backup(args)),
        Command::Restore(args) => return on_one_thread(restore::restore(args)),
        Command::Salvage(args) => salvage::salvage(&args),
        Command::Status(args) => on_one_thread(status::status(args)),
        Command::Top(args) => on_one_thread(top::top(args)),
        Command::Members(args) => on_one_thread(status::members(args)),
        Command::Probe(args) => on_one_thread(probe::probe(args)),
        Command::Ring(args) => on_one_thread(ring::ring(args)),
        Command::Plan(args) => on_one_thread(plan::plan(args)),
        Command::Apply(args) => on_one_thread(admin_commands::apply(args)),
        Command::Decommission(args) => on_one_thread(admin_commands::decommission(args)),
        Command::Remove(args) => on_one_thread(admin_commands::remove(args)),
        Command::Heal(args) => on_one_thread(heal::heal(args)),
        Command::AcceptRollback(args) => on_one_thread(accept_rollback::accept_rollback(args)),
        Command::CanRestart(args) => on_one_thread(can_restart::can_restart(args)),
        Command::Locate(args) => on_one_thread(ring::locate(args)),
        Command::Explain(args) => on_one_thread(explain::explain(args)),
        Command::Hints(args) => on_one_thread(hints::hints(args)),
        Command::Repair(args) => on_one_thread(repair::repair(args)),
        Command::Security(args) => security::security(&args),
        Command::Config(args) => settings::config(&args),
        Command::Bench(args) => bench::bench(&args),
        Command::Completions(args) => completions::completions(&args, Cli::command()),
    };
    exit.map(ExitCode::from)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_flags_are_consistent() {
        args::ignoring_case(Cli::command()).debug_assert();
    }

    #[test]
    fn values_of_flags_ignore_case_and_take_units() {
        let parsed = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            format!("{:?}", parse(&words).unwrap())
        };
        for (typed, plain) in [
            ("get Key --consistency ALL -o Json", "get Key --consistency all -o json"),
            ("set k v --ttl 1H30m", "set k v --ttl 5400s"),
            ("export --format TSV", "export --format tsv"),
            ("config show -oJSON", "config show -ojson"),
            ("completions Bash", "completions bash"),
            ("bench --workload GET,Set", "bench --workload get,set"),
            (
                "bench --value-bytes 4KiB --key-bytes 1k",
                "bench --value-bytes 4096 --key-bytes 1000",
            ),
        ] {
            assert_eq!(parsed(&format!("coterie {typed}")), parsed(&format!("coterie {plain}")));
        }
    }

    #[test]
    fn the_error_for_sim_names_the_simulator() {
        let error = parse(&["coterie", "sim", "--seeds", "5"].map(OsString::from)).unwrap_err();
        assert!(error.to_string().contains("cargo run -p coterie-sim"), "{error}");
    }

    #[test]
    fn every_command_for_users_explains_itself_with_examples() {
        for command in Cli::command().get_subcommands().filter(|c| !c.is_hide_set()) {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            let help = command.get_after_help().map_or_default(ToString::to_string);
            assert!(help.contains("Examples:"), "{}", command.get_name());
        }
    }

    #[test]
    fn the_arguments_of_the_backup_cron_job_are_valid() {
        let manifest = include_str!("../../k8s/components/backup/cron-job.yaml");
        let list = manifest.lines().find_map(|line| line.trim().strip_prefix("args: [")).unwrap();
        let words = ["coterie"].into_iter().chain(list.trim_end_matches(']').split(", "));
        assert_matches!(Cli::try_parse_from(words).unwrap().command, Command::Backup(_));
    }

    #[test]
    fn the_health_check_of_the_image_needs_no_credentials() {
        let mut lines = include_str!("../../Dockerfile").lines();
        let list = lines.find_map(|line| line.strip_prefix("    CMD ")).unwrap();
        let words: Vec<String> = serde_json::from_str(list).unwrap();
        assert_matches!(Cli::try_parse_from(words).unwrap().command, Command::Probe(_));
    }

    #[test]
    fn addresses_may_be_repeated_or_comma_separated() {
        for flags in [vec!["--addr", "a:1,b:2"], vec!["--addr", "a:1", "--addr", "b:2"]] {
            let words = ["coterie", "status"].into_iter().chain(flags);
            assert!(Cli::try_parse_from(words).is_ok());
        }
        assert!(Cli::try_parse_from(["coterie", "status", "--addr", "nowhere"]).is_err());
    }
}

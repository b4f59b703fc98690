//! The list of commands in `coterie --help`, grouped by task. clap would print a single list.

use std::fmt::Write as _;

use clap::Command;

const TASKS: [(&str, &str); 3] = [
    ("data", "get set delete query delete-range scan register import export"),
    (
        "operations",
        "local serve init security backup restore salvage plan apply decommission remove heal \
         can-restart repair accept-rollback completions",
    ),
    ("diagnosis", "status top explain members ring locate hints probe config bench demo"),
];

pub(crate) fn by_task(command: Command) -> Command {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in TASKS {
        let _ = writeln!(text, "\n{header}Commands for {task}:{header:#}");
        for it in names.split(' ').filter_map(|name| command.find_subcommand(name)) {
            let (name, about) = (it.get_name(), it.get_about().map_or_default(ToString::to_string));
            let alias =
                it.get_visible_aliases().next().map_or_default(|it| format!(" [alias: {it}]"));
            let _ = writeln!(text, "  {literal}{name:<15}{literal:#}  {about}{alias}");
        }
    }
    let _ = write!(text, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(text)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn each_command_is_listed_once_on_a_line_that_fits() {
        let help = by_task(Cli::command()).render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let row = format!("\n  {:<15}  ", command.get_name());
            assert_eq!(help.matches(&row).count(), 1, "{row}");
        }
        assert!(help.lines().all(|line| line.len() <= 100), "{help}");
    }
}

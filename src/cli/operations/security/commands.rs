//! Runs the `security` commands, and says what changed and what to do next.

use std::fmt::Write as _;
use std::io::{IsTerminal as _, stdin};

use coterie_client::security::{Error, NODE_DOMAIN};
use coterie_node::security::{
    CertificateOptions, Directory, Inventory, Revocation, Step, Target, WILDCARD,
};

use super::args::{Command, Revoke, SecurityArgs};
use crate::support::confirm::confirm;
use crate::support::exit::Exit;
use crate::support::term;
use crate::support::term::Output;

const COPY_ACCESS: &str = "It applies on each node that has the updated access.toml.";

/// Runs the command.
///
/// # Errors
/// If the directory cannot be read or changed as asked.
pub fn security(args: &SecurityArgs) -> anyhow::Result<Exit> {
    let directory = Directory::at(&args.dir);
    let report = match &args.command {
        Command::Init { nodes, wildcard, certificate } => {
            let nodes = if *wildcard { vec![WILDCARD] } else { strs(&nodes.0) };
            init(&directory, &nodes, &certificate.into())?
        }
        Command::AddNode { name, certificate } => {
            let names = directory.add_node(name, &certificate.into())?.join(", ");
            let (certificate, key) = directory.node_files(name);
            format!(
                "Created {} and {}.\nThe certificate is valid for {names}.\n\
                 The node also needs ca.crt, gossip.keys and access.toml.",
                certificate.display(),
                key.display()
            )
        }
        Command::AddToken { user } => {
            let also = if directory.is_initialized() { "" } else { ", and a new access.toml" };
            directory.add_token(&user.name, &strs(&user.role))?;
            format!("Created {}{also}.\n{COPY_ACCESS}", directory.token_file(&user.name).display())
        }
        Command::AddClient { user, valid_for } => {
            directory.add_client(&user.name, &strs(&user.role), *valid_for)?;
            let (certificate, key) = directory.client_files(&user.name);
            format!("Created {} and {}.\n{COPY_ACCESS}", certificate.display(), key.display())
        }
        Command::Renew { node, client, valid_for } => {
            let renewed = directory.renew(&strs(node), &strs(client), *valid_for)?;
            anyhow::ensure!(!renewed.is_empty(), "there is no node certificate to renew");
            let line =
                |path: &std::path::PathBuf| format!("Renewed {} and its key.", path.display());
            renewed.iter().map(line).collect::<Vec<_>>().join("\n")
        }
        Command::Revoke(args) => revoke(&directory, args)?,
        Command::RotateGossipKey { step } => rotate_gossip_key(&directory, (*step).into())?,
        Command::RotateCa { step } => rotate_ca(&directory, (*step).into())?,
        Command::RotateToken { user, step } => rotate_token(&directory, user, (*step).into())?,
        Command::List { output: Output::Text } => tables(&directory.inventory()?),
        Command::List { output: Output::Json } => {
            term::json(&directory.inventory()?)?;
            return Ok(Exit::Ok);
        }
    };
    term::line(report)?;
    Ok(Exit::Ok)
}

fn strs(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}

fn init(
    directory: &Directory,
    nodes: &[&str],
    options: &CertificateOptions,
) -> Result<String, Error> {
    directory.init(nodes, options)?;
    let pair = |node: &&str| match *node {
        WILDCARD => ("tls.crt, tls.key".to_owned(), "for every node".to_owned()),
        node => (format!("{node}.crt, {node}.key"), format!("for {node} only")),
    };
    let shared = [
        ("ca.crt", "the CA certificate, for every node and client"),
        ("gossip.keys", "the gossip key, for every node"),
        ("access.toml", "the users and their roles, for every node"),
    ];
    let private = [
        ("clients/admin.token", "the token of the user admin"),
        ("private/ca.key", "the CA's key: keep it off the nodes"),
    ];
    let owned = |(file, purpose): (&str, &str)| (file.to_owned(), purpose.to_owned());
    let files = shared.map(owned).into_iter().chain(nodes.iter().map(pair));
    let files: Vec<(String, String)> = files.chain(private.map(owned)).collect();
    let width = files.iter().map(|(file, _)| file.len()).max().unwrap_or(0);
    let path = directory.path().display();
    let mut report = format!("Created in {path}:\n");
    for (file, purpose) in files {
        let _ = writeln!(report, "  {file:<width$}  {purpose}");
    }
    let domain = match options.domain.as_deref() {
        None | Some(NODE_DOMAIN) => String::new(),
        Some(domain) => format!(" --set security.node_domain={domain}"),
    };
    let hosts: Vec<&str> = strs(&options.hosts).into_iter().chain(["localhost"]).collect();
    let _ = write!(
        report,
        "\nStart each node with its files:\n  \
         coterie serve --config FILE --set security.dir={path}{domain}\n\
         Connect through {}:\n  \
         coterie status --ca-file {} --token-file {}\n\
         A new cluster first needs `coterie init` with the same flags.\n\
         To secure a running cluster without downtime, follow docs/security.md.",
        hosts.join(" or "),
        directory.ca_file().display(),
        directory.token_file("admin").display()
    );
    Ok(report)
}

fn revoke(directory: &Directory, args: &Revoke) -> anyhow::Result<String> {
    let target = args.target();
    let revocation = Revocation::plan(directory, target)?;
    for warning in &revocation.warnings {
        term::note(format_args!("warning: {warning}"));
    }
    // A script cannot answer, and an urgent revocation must not fail for that.
    if !revocation.warnings.is_empty() && !args.yes && term::is_watched() && stdin().is_terminal() {
        anyhow::ensure!(confirm("Revoke?")?, "nothing was revoked");
    }
    let certificates = revocation.certificates.join(", ");
    revocation.apply()?;
    Ok(match target {
        Target::User(user) => format!("Revoked the user {user}.\n{COPY_ACCESS}"),
        Target::Client(user) => format!(
            "Revoked the certificates of {user}.\n{COPY_ACCESS}\nIssue a new one with `coterie \
             security renew --client {user}`, or with your own CA."
        ),
        Target::Node(node) => format!(
            "Revoked the certificates of {node}.\n{COPY_ACCESS}\nThe node also had the gossip \
             key: replace it with `coterie security rotate-gossip-key add`."
        ),
        Target::File(_) | Target::Serial { .. } => {
            format!("Revoked the certificate with {certificates}.\n{COPY_ACCESS}")
        }
    })
}

fn rotate_gossip_key(directory: &Directory, step: Step) -> Result<String, Error> {
    directory.rotate_gossip_key(step)?;
    let done = match step {
        Step::Add => "Added a new key to gossip.keys.",
        Step::Use => "Made the new key the first in gossip.keys.",
        Step::Remove => "Removed the old key from gossip.keys.",
    };
    Ok(progress(done, "every node has the file", "rotate-gossip-key", step))
}

fn rotate_ca(directory: &Directory, step: Step) -> Result<String, Error> {
    directory.rotate_ca(step)?;
    let (done, until) = match step {
        Step::Add => ("Added a new CA to ca.crt.", "every node and client has the file"),
        Step::Use => (
            "Replaced the node and client certificates, and their keys, with ones from the new CA.",
            "every node and client has used its new files for 10 s",
        ),
        Step::Remove => ("Removed the old CA from ca.crt.", "every node and client has the file"),
    };
    Ok(progress(done, until, "rotate-ca", step))
}

fn rotate_token(directory: &Directory, user: &str, step: Step) -> Result<String, Error> {
    directory.rotate_token(user, step)?;
    let (done, until) = match step {
        Step::Add => (
            format!(
                "Created {}. Both tokens are valid.",
                directory.next_token_file(user).display()
            ),
            "every node has the updated access.toml",
        ),
        Step::Use => (
            format!("Moved the new token to {}.", directory.token_file(user).display()),
            "every client uses the new token",
        ),
        Step::Remove => (
            format!("Removed the other tokens of {user}."),
            "every node has the updated access.toml",
        ),
    };
    Ok(progress(&done, until, &format!("rotate-token {user}"), step))
}

fn progress(done: &str, until: &str, command: &str, step: Step) -> String {
    let next = match step {
        Step::Add => "use",
        Step::Use => "remove",
        Step::Remove => return format!("{done}\nThe rotation is complete once {until}."),
    };
    format!("{done}\nOnce {until}, run `coterie security {command} {next}`.")
}

fn tables(inventory: &Inventory) -> String {
    let shown = |texts: &[String]| term::shown(texts.join(", ").as_bytes());
    let mut users = term::table(&["USER", "ROLES", "TOKENS", "COMMON NAMES"]);
    for user in &inventory.users {
        let (name, tokens) = (user.name.clone(), user.tokens.to_string());
        users.add_row([name, shown(&user.roles), tokens, shown(&user.common_names)]);
    }
    let mut certificates = term::table(&["CERTIFICATE", "STATE", "EXPIRES", "SERIAL"]);
    for entry in &inventory.certificates {
        let file = term::shown(entry.file.as_bytes());
        certificates.add_row([file.as_str(), entry.state, &entry.expires, &entry.serial]);
    }
    format!("{}\n\n{}", users.trim_fmt(), certificates.trim_fmt())
}

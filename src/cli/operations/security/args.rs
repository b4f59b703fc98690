//! The flags of `security`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use coterie_node::config::SECURITY_DIR;
use coterie_node::security::{CertificateOptions, Step, Target};

use crate::support::args::some_time;
use crate::support::term::Output;

/// The most nodes that `--nodes` may count.
const NODES_MAX: usize = 1000;

/// Create and manage certificates, gossip keys, tokens and roles
#[derive(Args, Debug)]
#[command(after_help = "\
These commands change only the files in --dir, and do not contact the cluster. A node applies a
changed file within two seconds. If your nodes have their own copies, copy the changed files to them.

Examples:
  coterie security init --nodes 3 --host db.example.org
  coterie security add-token app --role read:orders/ --role write:orders/
  coterie security revoke app
  coterie security list")]
pub struct SecurityArgs {
    /// The security directory
    #[arg(long, global = true, env = SECURITY_DIR, default_value = "coterie-security")]
    pub(super) dir: PathBuf,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand, Debug)]
pub(super) enum Command {
    /// Create a CA, node certificates, a gossip key and an admin token
    #[command(after_help = "\
Every file has mode 0600. The command changes nothing if one of the files exists.

Examples:
  coterie security init                                  node-0, node-1 and node-2
  coterie security init --nodes db-a,db-b,db-c --host db.example.org --host 10.0.0.5
  coterie security init --wildcard --host coterie.default.svc")]
    Init {
        /// The nodes' names, separated by commas, or a number for node-0, node-1 and so on
        #[arg(long, value_name = "NAMES|COUNT", default_value = "3", value_parser = nodes)]
        nodes: Nodes,
        /// Create one certificate (tls.crt) that is valid for every node, as for a stateful set
        #[arg(long, conflicts_with = "nodes")]
        wildcard: bool,
        #[command(flatten)]
        certificate: NodeCertificate,
    },
    /// Create the certificate of another node
    #[command(after_help = "\
The certificate also gets the names that the other nodes' certificates share.

Examples:
  coterie security add-node node-3
  coterie security add-node node-4 --host 10.0.0.14")]
    AddNode {
        /// The node's name (node.name)
        name: String,
        #[command(flatten)]
        certificate: NodeCertificate,
    },
    /// Create a bearer token for a user, in clients/USER.token
    #[command(after_help = "\
If the directory has no access.toml, as with your own CA, this creates it.

Examples:
  coterie security add-token app --role read:orders/ --role write:orders/
  coterie security add-token prometheus --role monitor")]
    AddToken {
        #[command(flatten)]
        user: User,
    },
    /// Create a client certificate for a user, in clients/USER.crt and clients/USER.key
    #[command(after_help = "\
Examples:
  coterie security add-client reports --role read --valid-for 90d")]
    AddClient {
        #[command(flatten)]
        user: User,
        /// How long the certificate is valid
        #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = some_time)]
        valid_for: Duration,
    },
    /// Replace certificates and their keys, and keep their names
    #[command(after_help = "\
Without --node or --client, this renews every node certificate that is not revoked. The previous
certificates stay valid until they expire. If a key has leaked, first run `coterie security revoke`
with the same --node or --client.

Examples:
  coterie security renew
  coterie security renew --node node-1 --client reports")]
    Renew {
        /// Renew this node's certificate; may be repeated
        #[arg(long, value_name = "NAME")]
        node: Vec<String>,
        /// Renew this user's certificate; may be repeated
        #[arg(long, value_name = "USER")]
        client: Vec<String>,
        /// How long the certificates are valid [default: as long as the previous ones]
        #[arg(long, value_name = "DURATION", value_parser = some_time)]
        valid_for: Option<Duration>,
    },
    /// Revoke a user, the certificates of a user or node, or a single certificate
    #[command(after_help = "\
Revocation also applies to open connections. The command warns before it revokes the last admin or a
certificate in use. On a terminal, it then asks for confirmation.

Examples:
  coterie security revoke app
  coterie security revoke --client reports && coterie security renew --client reports
  coterie security revoke --node node-2
  coterie security revoke --cert leaked.crt
  coterie security revoke --serial 1000 --issuer clients-ca.crt")]
    Revoke(Revoke),
    /// Replace the gossip key in three steps, without downtime
    #[command(after_help = "\
Wait until every node has the changed file before you run the next step.

Examples:
  coterie security rotate-gossip-key add
  coterie security rotate-gossip-key use
  coterie security rotate-gossip-key remove")]
    RotateGossipKey { step: RotationStep },
    /// Replace the CA and all of its certificates in three steps, without downtime
    #[command(after_help = "\
Wait until every node and client has the changed files before you run the next step.

Examples:
  coterie security rotate-ca add
  coterie security rotate-ca use
  coterie security rotate-ca remove")]
    RotateCa { step: RotationStep },
    /// Replace a user's token in three steps, without downtime
    #[command(after_help = "\
Wait until every node and client has the changed file before you run the next step.

Examples:
  coterie security rotate-token admin add
  coterie security rotate-token admin use
  coterie security rotate-token admin remove")]
    RotateToken {
        /// The user's name
        user: String,
        step: RotationStep,
    },
    /// List the users and certificates
    #[command(after_help = "\
Examples:
  coterie security list
  coterie security list -o json")]
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("what").required(true))]
pub(super) struct Revoke {
    /// Remove this user, with its roles, tokens and certificates
    #[arg(group = "what")]
    user: Option<String>,
    /// Revoke the certificates of this user, and keep its roles and tokens
    #[arg(long, value_name = "USER", group = "what")]
    client: Option<String>,
    /// Revoke the certificates of this node
    #[arg(long, value_name = "NAME", group = "what")]
    node: Option<String>,
    /// Revoke the certificate in this file
    #[arg(long, value_name = "FILE", group = "what")]
    cert: Option<PathBuf>,
    /// Revoke the certificate with this serial number, from `openssl x509 -noout -serial`
    #[arg(long, value_name = "HEX", group = "what")]
    serial: Option<String>,
    /// The certificate of the CA that issued --serial
    #[arg(long, value_name = "FILE", conflicts_with_all = ["user", "client", "node", "cert"])]
    issuer: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Nodes(pub(super) Vec<String>);

#[derive(Args, Debug)]
pub(super) struct NodeCertificate {
    /// A DNS name or IP address by which clients connect, besides localhost; may be repeated
    #[arg(long, value_name = "NAME|IP", value_delimiter = ',')]
    host: Vec<String>,
    /// The nodes' `security.node_domain` setting [default: that of the other nodes, or node.coterie]
    #[arg(long, value_name = "DOMAIN")]
    node_domain: Option<String>,
    /// How long node certificates are valid
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = some_time)]
    valid_for: Duration,
}

#[derive(Args, Debug)]
pub(super) struct User {
    /// The user's name
    #[arg(value_name = "USER")]
    pub(super) name: String,
    /// A role of a new user: admin, monitor, read, write, read:PREFIX or write:PREFIX; may be
    /// repeated
    #[arg(long)]
    pub(super) role: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum RotationStep {
    /// Create the new secret, and accept it as well as the old one
    Add,
    /// Switch to the new secret
    Use,
    /// Stop accepting the old secret
    Remove,
}

impl Revoke {
    pub(super) fn target(&self) -> Target<'_> {
        let serial = self.serial.as_deref().unwrap_or_default();
        (self.user.as_deref().map(Target::User))
            .or(self.client.as_deref().map(Target::Client))
            .or(self.node.as_deref().map(Target::Node))
            .or(self.cert.as_deref().map(Target::File))
            .unwrap_or(Target::Serial { serial, issuer: self.issuer.as_deref() })
    }
}

impl From<&NodeCertificate> for CertificateOptions {
    fn from(flags: &NodeCertificate) -> Self {
        let (hosts, domain) = (flags.host.clone(), flags.node_domain.clone());
        Self { hosts, domain, valid_for: flags.valid_for }
    }
}

impl From<RotationStep> for Step {
    fn from(step: RotationStep) -> Self {
        match step {
            RotationStep::Add => Self::Add,
            RotationStep::Use => Self::Use,
            RotationStep::Remove => Self::Remove,
        }
    }
}

fn nodes(text: &str) -> Result<Nodes, String> {
    match text.parse::<usize>() {
        Ok(count @ 1..=NODES_MAX) => Ok(Nodes((0..count).map(|n| format!("node-{n}")).collect())),
        Ok(_) => Err(format!("expected 1 to {NODES_MAX} nodes")),
        Err(_) => Ok(Nodes(text.split(',').map(|name| name.trim().to_owned()).collect())),
    }
}

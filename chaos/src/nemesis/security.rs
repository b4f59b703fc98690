//! Secures a running cluster and rotates its secrets, by the procedures in `docs/security.md`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use coterie_client::{Client, ClientBuilder, Options};
use tokio::time::{Instant, sleep};

use super::{Director, Strike};
use crate::history::say;
use crate::scrape::scrape;
use crate::stock::is_denial;
use crate::target::{CERTIFICATE_USER, TOKEN_USER, Target};

/// Nodes promise to apply a changed file within 2 s. The rest is for an overloaded machine.
const RELOAD_WITHIN: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Each step of a rotation, with the files that it changes on the nodes. The CA, the gossip key and
/// the token take each step together.
const STEPS: [(&str, &[&str]); 4] = [
    ("renew", &["certificate"]),
    ("add", &["ca", "gossip_keys", "access"]),
    ("use", &["certificate", "gossip_keys"]),
    ("remove", &["ca", "gossip_keys", "access"]),
];

impl<T: Target> Director<'_, T> {
    /// The clients switch to TLS between the two rolling restarts.
    pub(super) async fn hold_enable_security(
        &mut self,
        strike: &Strike<'_>,
    ) -> anyhow::Result<String> {
        self.has_enabled_security = true;
        let credentials = self.target.security_tool()?.init(&self.target.nodes()).await?;
        self.restart_in("permissive", strike).await?;
        self.nodes.use_credentials(&credentials)?;
        sleep(strike.nemesis.pause).await;
        self.restart_in("enforced", strike).await?;
        self.expect_denial("a plaintext client", Client::builder(), &strike.nodes).await?;
        let anonymous = Client::builder().ca_file(&credentials.ca_file);
        self.expect_denial("a client without credentials", anonymous, &strike.nodes).await?;
        Ok("every node enforces security, and denies plaintext and anonymous clients".to_owned())
    }

    /// Once every node has applied a step, the clients get the fault's `for` to do the same.
    pub(super) async fn hold_rotation(&mut self, strike: &Strike<'_>) -> anyhow::Result<String> {
        let (tool, nodes) = (self.target.security_tool()?, &strike.nodes);
        let old = tool.copy_credentials().context("cannot copy the credentials")?;
        for (step, files) in STEPS {
            let before = self.file_versions(nodes, files).await?;
            if step == "renew" {
                tool.run(&[step]).await?;
                tool.run(&[step, "--client", CERTIFICATE_USER]).await?;
            } else {
                tool.run(&["rotate-ca", step]).await?;
                tool.run(&["rotate-gossip-key", step]).await?;
                tool.run(&["rotate-token", TOKEN_USER, step]).await?;
            }
            let began = Instant::now();
            while self.file_versions(nodes, files).await?.iter().zip(&before).any(|(a, b)| a == b) {
                if began.elapsed() > RELOAD_WITHIN {
                    bail!(self.violated(format!(
                        "not every node applied the rotation step `{step}` within {RELOAD_WITHIN:?}"
                    )));
                }
                sleep(POLL_EVERY).await;
            }
            say(self.recorder.now_us(), &format!("every node applied the step `{step}`"));
            sleep(strike.nemesis.lasts).await;
        }
        self.expect_denial("the old token", old.with_token(), nodes).await?;
        self.expect_denial("the old client certificate", old.with_certificate(), nodes).await?;
        Ok("replaced every certificate, the CA, the gossip key and the token; the old token and \
            client certificate are denied"
            .to_owned())
    }

    async fn restart_in(&mut self, mode: &'static str, strike: &Strike<'_>) -> anyhow::Result<()> {
        self.target.set_security_mode(mode)?;
        self.hold_restart(strike).await?;
        self.samples(&strike.nodes, &[format!("coterie_security_mode{{mode=\"{mode}\"}} 1")])
            .await?;
        say(self.recorder.now_us(), &format!("every node runs in {mode} mode"));
        Ok(())
    }

    /// For each node and file, a line with the hash of the version that is in effect.
    async fn file_versions(&self, nodes: &[usize], files: &[&str]) -> anyhow::Result<Vec<String>> {
        let series =
            files.iter().map(|file| format!("coterie_security_file_info{{file=\"{file}\""));
        self.samples(nodes, &series.collect::<Vec<_>>()).await
    }

    /// For each node and prefix, the line of its metrics that starts with the prefix.
    async fn samples(&self, nodes: &[usize], prefixes: &[String]) -> anyhow::Result<Vec<String>> {
        let mut samples = Vec::new();
        for &node in nodes {
            let (name, address) = (self.nodes.name(node), self.target.admin_address(node)?);
            let page = scrape(&address, self.nodes.credentials()).await;
            let page = page.with_context(|| format!("cannot read the metrics of {name}"))?;
            let status = page.lines().next().unwrap_or_default();
            for prefix in prefixes {
                let line = page.lines().find(|line| line.starts_with(prefix));
                let missing = || format!("{name} does not report {prefix} ({status})");
                samples.push(line.with_context(missing)?.to_owned());
            }
        }
        Ok(samples)
    }

    /// Fails the run if a node lets this client read.
    async fn expect_denial(
        &mut self,
        what: &str,
        builder: ClientBuilder,
        nodes: &[usize],
    ) -> anyhow::Result<()> {
        let builder = builder.options(Options { pinned: true, ..Options::default() });
        for &node in nodes {
            let name = self.nodes.name(node).to_owned();
            let client = builder.connect([self.nodes.client(node).1.to_owned()])?;
            match client.get("denied").await {
                Ok(_) => bail!(self.violated(format!("{name} accepted {what}"))),
                Err(error) if is_denial(error.code()) => {}
                Err(error) => bail!("cannot tell whether {name} denies {what}: {error}"),
            }
        }
        Ok(())
    }
}

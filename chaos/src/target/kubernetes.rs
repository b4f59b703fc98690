//! Pods of a cluster that is there, through kubectl, each reached by a port forward of its own.
//!
//! The `StatefulSet` makes a deleted pod again by itself, which is seen by the pod's uid. Kubernetes
//! cannot kill a pod: even with the shortest grace period, the kubelet runs the preStop hook, sends SIGTERM and
//! waits at least 2 s. That is a graceful stop, and is reported as one. Where the
//! cluster's machines are containers of k3d, the pod's process is killed from there first. A deletion without any
//! grace is not waited for by the next pod, which would find the directory in use.
//!
//! Pods come and go by the scale of their `StatefulSet`: the next number joins, and the highest leaves. A member
//! that was told to leave ends its process; the kubelet starts it again, as a node without data that waits for a
//! command. The set is then scaled down, and the pod's volume deleted.
//!
//! Nothing is set up here, and nothing taken away but the forwards, and the volumes of pods that have left.

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::process::Command;

use super::command::run;
use super::forward::Forward;
use super::interface::{Plan, Target};
use super::ports::Ports;
use crate::fault::Fault;
use crate::spelling::parse_span;

/// How long the `StatefulSet` may take to make a pod again.
const POD_WITHIN: Duration = Duration::from_secs(120);
/// How long a pod may take to be ready then: its volume may have to be brought to another machine.
const READY_WITHIN: Duration = Duration::from_secs(300);
/// How long kubectl waits for a pod to be gone: less than any command may take.
const GONE_WITHIN: &str = "--timeout=50s";
/// How long a member may take to hand over what it holds.
const LEFT_WITHIN: Duration = Duration::from_secs(240);
/// How long the kubelet may take to tell what became of a process.
const TOLD_WITHIN: Duration = Duration::from_secs(30);
/// What the names of k3d's machines begin with, both in the cluster and among docker's containers.
const K3D: &str = "k3d-";
/// What a process that SIGKILL has ended exits with.
const SIGKILLED: &str = "137";
const CLIENT_PORT: u16 = 7400;
/// How often it is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(500);

// What is asked of pods, and of claims, in kubectl's jsonpath.
/// Which one of its name it is.
const UID: &str = "{.metadata.uid}";
/// Whether it serves.
const READY: &str = "{.status.conditions[?(@.type==\"Ready\")].status}";
/// Its machine, and its container.
const PLACE: &str = "{.spec.nodeName} {.status.containerStatuses[0].containerID}";
/// How often its process was started again, and the exit code of the one before.
const ENDED: &str = "{.status.containerStatuses[0].restartCount} \
                     {.status.containerStatuses[0].lastState.terminated.exitCode}";
/// Which one it is, how often its process was started again, and why the one before has ended.
const RESTARTS: &str = "{.metadata.uid} {.status.containerStatuses[0].restartCount} \
                        {.status.containerStatuses[0].lastState.terminated.reason}";
/// How its program was called: `serve`, and where its settings come from.
const ARGUMENTS: &str = "{.spec.containers[0].args}";
/// Empty if the pod has no Redis port.
const REDIS_PORT: &str = "{.spec.containers[0].ports[?(@.name==\"redis\")].containerPort}";

/// The setting that says how often replicas compare what they hold.
const INTERVAL: &str = "anti_entropy.interval";

/// See the module.
#[derive(Debug)]
pub struct Kubernetes {
    /// The programs: tests have their own.
    kubectl: String,
    docker: String,
    namespace: String,
    /// The name of the `StatefulSet`: pods are numbered behind it.
    set: String,
    /// Those that are there at first, and then those that may join.
    pods: Vec<Pod>,
    founders: usize,
    /// The pods' Redis port, if they have one and the scenario uses it.
    redis_port: Option<u16>,
    _ports: Ports,
    /// What is to be told of processes that ended unasked.
    crashes: Vec<String>,
}

#[derive(Debug)]
struct Pod {
    name: String,
    /// The local ports that lead to its client port and its Redis port.
    ports: [u16; 2],
    /// Empty if there is no such pod.
    forwards: Vec<Forward>,
    /// Whether it was deleted, and its successor is not known to be ready.
    deleted: bool,
    /// Its uid, and how often the kubelet had started its process again, when that was looked at last.
    restarts: (String, u32),
}

impl Kubernetes {
    /// Finds the pods.
    ///
    /// # Errors
    /// If kubectl fails, or finds another number of them than the scenario wants.
    pub async fn find(plan: &Plan) -> anyhow::Result<Self> {
        Self::find_by("kubectl".to_owned(), "docker".to_owned(), plan).await
    }

    async fn find_by(kubectl: String, docker: String, plan: &Plan) -> anyhow::Result<Self> {
        let (namespace, selector) = &plan.pods;
        let words = [&*kubectl, "--namespace", namespace, "get", "pods", "--selector", selector];
        let output = ["--output", "jsonpath={.items[*].metadata.name}"];
        let listed = run(&[&words[..], &output[..]].concat()).await?;
        let names: Vec<&str> = listed.split_whitespace().collect();
        if names.len() != plan.nodes {
            let (found, nodes) = (names.len(), plan.nodes);
            bail!("{found} pods match {selector} in {namespace}, not {nodes}: see --nodes");
        }
        let set = names[0].rsplit_once('-').map_or("", |(set, _)| set).to_owned();
        let ports = Ports::reserve(plan.nodes + plan.spares)?;
        let pod = |(number, &port): (usize, &u16)| -> anyhow::Result<Pod> {
            let (name, ports) = (format!("{set}-{number}"), [port, port + 1]);
            if number < plan.nodes && !names.contains(&name.as_str()) {
                bail!("{name} is not among the pods that match {selector}: {}", names.join(", "));
            }
            Ok(Pod {
                name,
                ports,
                forwards: Vec::new(),
                deleted: false,
                restarts: Default::default(),
            })
        };
        let pods = ports.clients.iter().enumerate().map(pod).collect::<Result<_, _>>()?;
        let (namespace, founders, crashes) = (namespace.clone(), plan.nodes, Vec::new());
        let mut found = Self {
            kubectl,
            docker,
            namespace,
            set,
            pods,
            founders,
            redis_port: None,
            _ports: ports,
            crashes,
        };
        if plan.redis {
            found.redis_port = found.ask("pod", names[0], REDIS_PORT).await?.parse().ok();
        }
        Ok(found)
    }

    async fn kubectl(&self, rest: &[&str]) -> anyhow::Result<String> {
        run(&[&[&*self.kubectl, "--namespace", &self.namespace][..], rest].concat()).await
    }

    /// What the cluster says of a pod or a claim.
    async fn ask(&self, kind: &str, name: &str, what: &str) -> anyhow::Result<String> {
        let output = format!("jsonpath={what}");
        let told = self.kubectl(&["get", kind, name, "--output", &output]).await?;
        Ok(told.trim().to_owned())
    }

    /// Asks that again and again, until `seen` makes something of the answer.
    async fn until<T>(
        &self,
        (kind, name): (&str, &str),
        what: &str,
        within: Duration,
        seen: impl Fn(&str) -> Option<T>,
    ) -> anyhow::Result<T> {
        let until = tokio::time::Instant::now() + within;
        loop {
            // Between two of one name there is none, and kubectl fails.
            let told = self.ask(kind, name, what).await;
            if let Some(seen) = told.as_ref().ok().and_then(|told| seen(told)) {
                return Ok(seen);
            }
            if tokio::time::Instant::now() > until {
                let told = told.unwrap_or_else(|error| format!("{error:#}"));
                bail!(
                    "{kind} {name} did not reach the expected state within {within:?}: {what} is `{told}`"
                );
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Lets clients connect to a pod. Forwards that are open stay, because they may carry requests.
    fn forward(&mut self, node: usize) {
        let pod = &self.pods[node];
        if !pod.forwards.iter().all(Forward::is_drained) {
            return;
        }
        let open = |(remote, local): (u16, u16)| {
            let mut kubectl = Command::new(&self.kubectl);
            kubectl.args(["--namespace", &self.namespace, "port-forward", "--address=127.0.0.1"]);
            kubectl.args([format!("pod/{}", pod.name), format!(":{remote}")]);
            Forward::open(kubectl, local)
        };
        let remote = std::iter::once(CLIENT_PORT).chain(self.redis_port);
        let forwards = remote.zip(pod.ports).map(open).collect();
        self.pods[node].forwards = forwards;
    }

    /// Refuses new connections to pods that are about to be deleted, as a Service would.
    async fn drain(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.pods[node].deleted = true;
            for forward in &self.pods[node].forwards {
                forward.drain().await;
            }
        }
    }

    /// The k3d machine and the process ID of each pod.
    async fn locate(&self, nodes: &[usize]) -> anyhow::Result<Vec<(String, u32)>> {
        let mut processes = Vec::new();
        for &node in nodes {
            let place = self.ask("pod", &self.pods[node].name, PLACE).await?;
            let Some((machine, container)) =
                place.split_once(' ').filter(|(machine, _)| machine.starts_with(K3D))
            else {
                bail!("SIGKILL requires a k3d cluster");
            };
            let (_, id) = container.split_once("://").context("the pod has no container")?;
            let words = [&*self.docker, "exec", machine, "crictl", "inspect"];
            let output = ["--output", "go-template", "--template", "{{.info.pid}}", id];
            let process = run(&[&words[..], &output[..]].concat()).await?;
            let process: u32 = process.trim().parse().context("crictl returned no process ID")?;
            processes.push((machine.to_owned(), process));
        }
        Ok(processes)
    }

    /// Sends SIGKILL to the processes of these pods and verifies their exit codes.
    async fn sigkill(&self, nodes: &[usize], processes: &[(String, u32)]) -> anyhow::Result<()> {
        for (machine, process) in processes {
            // The shell has a `kill` of its own, whatever else the machine has.
            let kill = format!("kill -9 {process}");
            run(&[&*self.docker, "exec", machine, "sh", "-c", &kill]).await?;
        }
        for &node in nodes {
            let code = self.ended(node, TOLD_WITHIN).await?;
            if code != SIGKILLED {
                bail!("{} exited with code {code}, not by SIGKILL", self.pods[node].name);
            }
        }
        Ok(())
    }

    /// Waits until a pod's process has ended since it was looked at last, and answers with its exit code.
    async fn ended(&self, node: usize, within: Duration) -> anyhow::Result<String> {
        let Pod { name, restarts: (_, before), .. } = &self.pods[node];
        let ended = |told: &str| {
            let (count, code) = told.split_once(' ')?;
            (count.parse::<u32>().ok()? > *before).then(|| code.to_owned())
        };
        self.until(("pod", name), ENDED, within, ended).await
    }

    /// Waits until a pod or a claim is another one of the same name.
    async fn replaced(&self, kind: &str, name: &str, before: &str) -> anyhow::Result<String> {
        let another = |uid: &str| (!uid.is_empty() && uid != before).then_some(());
        self.until((kind, name), UID, POD_WITHIN, another).await?;
        Ok(format!("{kind} {name} was replaced"))
    }

    /// Deletes pods and waits until others have come in their place.
    async fn delete(&mut self, nodes: &[usize], grace: &str) -> anyhow::Result<String> {
        let mut before = Vec::new();
        for &node in nodes {
            before.push(self.ask("pod", &self.pods[node].name, UID).await?);
        }
        self.drain(nodes).await;
        let names: Vec<&str> = nodes.iter().map(|&node| self.pods[node].name.as_str()).collect();
        let mut words = vec!["delete", "pod"];
        words.extend(&names);
        words.extend(["--wait=false", "--grace-period", grace]);
        self.kubectl(&words).await?;
        let mut seen = Vec::new();
        for (&node, before) in nodes.iter().zip(&before) {
            seen.push(self.replaced("pod", &self.pods[node].name, before).await?);
        }
        Ok(seen.join(", "))
    }

    /// Has the `StatefulSet` make pods up to this number, without it.
    async fn scale(&self, replicas: usize) -> anyhow::Result<()> {
        let replicas = format!("--replicas={replicas}");
        self.kubectl(&["scale", "statefulset", &self.set, &replicas]).await.map(drop)
    }
}

impl Target for Kubernetes {
    fn nodes(&self) -> Vec<(String, String)> {
        let node = |pod: &Pod| (pod.name.clone(), format!("127.0.0.1:{}", pod.ports[0]));
        self.pods.iter().map(node).collect()
    }

    fn redis_addresses(&self) -> Vec<String> {
        let pods = self.pods.iter().filter(|_| self.redis_port.is_some());
        pods.map(|pod| format!("127.0.0.1:{}", pod.ports[1])).collect()
    }

    fn offers(&self, fault: Fault) -> Result<(), String> {
        match fault {
            Fault::Kill | Fault::RollingRestart | Fault::Wipe | Fault::Join | Fault::Leave => {
                Ok(())
            }
            Fault::Pause
            | Fault::HoldPackets
            | Fault::Upgrade
            | Fault::Remove
            | Fault::Die
            | Fault::ReturnLate
            | Fault::ZoneCut
            | Fault::Backup
            | Fault::EnableSecurity
            | Fault::RotateSecrets
            | Fault::Partition
            | Fault::ZoneLoss
            | Fault::Network
            | Fault::PowerCut
            | Fault::FullDisk
            | Fault::FillVolumes
            | Fault::SlowDisk
            | Fault::ClockJump => Err("use the local or netns target".to_owned()),
        }
    }

    fn come_and_go_in_order(&self) -> bool {
        true
    }

    /// Wherever a pod's settings come from, its own program knows what they come to.
    async fn compares_every(&self) -> anyhow::Result<Duration> {
        let name = self.pods[0].name.as_str();
        // Without any, the image's own are meant, which name no settings.
        let arguments = self.ask("pod", name, ARGUMENTS).await?;
        let arguments: Vec<String> = serde_json::from_str(&arguments).unwrap_or_default();
        let mut words = vec!["exec", name, "--", "coterie", "config", "show", "--output", "json"];
        words.extend(arguments.iter().skip(1).map(String::as_str));
        let told = self.kubectl(&words).await?;
        let settings: Vec<serde_json::Value> = serde_json::from_str(&told)?;
        let interval = settings.iter().find(|setting| setting["key"] == INTERVAL);
        let interval = interval.and_then(|setting| setting["value"].as_str());
        let interval = interval.with_context(|| format!("{name} does not report {INTERVAL}"))?;
        parse_span(interval).map_err(anyhow::Error::msg)
    }

    async fn start_all(&mut self) -> anyhow::Result<()> {
        (0..self.founders).for_each(|node| self.forward(node));
        // What was before the run says nothing of it.
        self.look_for_ends().await?;
        self.crashes.clear();
        Ok(())
    }

    /// The `StatefulSet` has already started it.
    async fn start(&mut self, node: usize) -> anyhow::Result<()> {
        let ready = |told: &str| (told == "True").then_some(());
        self.until(("pod", &self.pods[node].name), READY, READY_WITHIN, ready).await?;
        self.pods[node].deleted = false;
        self.forward(node);
        Ok(())
    }

    async fn start_missing(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &node in nodes {
            if self.pods[node].deleted {
                self.start(node).await?;
            }
        }
        self.look_for_ends().await
    }

    async fn can_kill(&self, nodes: &[usize]) -> bool {
        self.locate(nodes).await.is_ok()
    }

    /// Also a pod whose process was killed is deleted: the kubelet would start it again itself, but later
    /// and later each time, up to five minutes.
    async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<String> {
        self.look_for_ends().await?;
        let how = match self.locate(nodes).await {
            Ok(processes) => {
                self.drain(nodes).await;
                let killed = self.sigkill(nodes, &processes).await;
                killed.map(|()| "the kubelet confirmed SIGKILL".to_owned())
            }
            Err(why) => Ok(format!("stopped gracefully, not killed ({why:#})")),
        };
        let deleted = self.delete(nodes, "1").await?;
        Ok(format!("{}; {deleted}", how?))
    }

    async fn stop(&mut self, node: usize) -> anyhow::Result<String> {
        self.look_for_ends().await?;
        self.delete(&[node], "30").await
    }

    /// Deletes the volume's claim, which goes once its pod has gone: another one must come.
    async fn wipe(&mut self, node: usize) -> anyhow::Result<String> {
        self.look_for_ends().await?;
        let claim = format!("data-{}", self.pods[node].name);
        let before = self.ask("pvc", &claim, UID).await?;
        self.kubectl(&["delete", "pvc", &claim, "--wait=false"]).await?;
        let pod = self.delete(&[node], "1").await?;
        // The pod is not Ready until it is rebuilt, but its answers must already be right.
        self.forward(node);
        Ok(format!("{pod}, {}", self.replaced("pvc", &claim, &before).await?))
    }

    async fn join(&mut self, node: usize) -> anyhow::Result<()> {
        self.scale(node + 1).await?;
        self.replaced("pod", &self.pods[node].name, "").await?;
        // Whoever waits for its answers waits until the others have let it in, which may take more than a minute.
        self.forward(node);
        Ok(())
    }

    async fn left(&mut self, node: usize) -> anyhow::Result<String> {
        let name = self.pods[node].name.clone();
        let code = self.ended(node, LEFT_WITHIN).await?;
        if code != "0" {
            bail!("{name} was decommissioned but exited with code {code}");
        }
        self.scale(node).await?;
        self.pods[node].forwards.clear();
        self.pods[node].restarts = Default::default();
        let gone = ["wait", "--for=delete", &format!("pod/{name}"), GONE_WITHIN];
        self.kubectl(&gone).await?;
        self.kubectl(&["delete", "pvc", &format!("data-{name}"), "--wait=false"]).await?;
        Ok(format!("{name} left and exited with code 0; the StatefulSet was scaled down"))
    }

    /// The kubelet starts a process that has ended again, and counts that. The count goes with the pod: before
    /// one is deleted it is looked at, too.
    async fn look_for_ends(&mut self) -> anyhow::Result<()> {
        let looked = |told: &str| {
            let mut words = told.split_whitespace().map(str::to_owned);
            let (uid, count) = (words.next()?, words.next()?.parse::<u32>().ok()?);
            Some((uid, count, words.next()))
        };
        let there = |node: &usize| !self.pods[*node].forwards.is_empty();
        for node in (0..self.pods.len()).filter(there).collect::<Vec<_>>() {
            let name = self.pods[node].name.clone();
            let told = self.until(("pod", &name), RESTARTS, TOLD_WITHIN, looked).await;
            let (uid, count, why) = told?;
            let (before, last) = &self.pods[node].restarts;
            if count > if *before == uid { *last } else { 0 } {
                let why = why.as_deref().unwrap_or("no reason given");
                self.crashes.push(format!("{name} exited unexpectedly: {why}"));
            }
            self.pods[node].restarts = (uid, count);
        }
        Ok(())
    }

    fn unasked_ends(&mut self) -> Vec<String> {
        std::mem::take(&mut self.crashes)
    }

    async fn clean_up(&mut self) -> Vec<String> {
        for forward in self.pods.iter_mut().flat_map(|pod| std::mem::take(&mut pod.forwards)) {
            forward.close().await;
        }
        Vec::new()
    }
}

#[cfg(test)]
#[path = "kubernetes_tests.rs"]
mod tests;

//! Passes admin commands to the control core, and returns each answer to its caller.

use std::sync::Mutex;

use coterie_base::SmallMap;
use coterie_base::sync::lock;
use coterie_protocol::control::{AdminCommand, AdminCommandId, Agreed, ControlInput, Refusal};
use tokio::sync::oneshot;

use crate::gossip::Mailbox;

/// Admin commands that wait for their answer. They need no limit, because the core runs one at a time and
/// refuses the others at once.
#[derive(Debug, Default)]
pub(crate) struct PendingCommands(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    count: u64,
    callers: SmallMap<AdminCommandId, oneshot::Sender<Result<Agreed, Refusal>>>,
}

impl PendingCommands {
    /// Submits an admin command, and waits for its answer.
    pub(crate) async fn give(
        &self,
        command: AdminCommand,
        mailbox: &Mailbox,
    ) -> Result<Agreed, Refusal> {
        let (sender, receiver) = oneshot::channel();
        let id = {
            let mut waiting = lock(&self.0);
            waiting.count += 1;
            let id = AdminCommandId(waiting.count);
            waiting.callers.insert(id, sender);
            id
        };
        mailbox.input(ControlInput::AdminCommand(id, command));
        let stopped = || Err(Refusal::NotReady("the node is shutting down".into()));
        receiver.await.unwrap_or_else(|_| stopped())
    }

    /// Delivers the answer to an admin command, unless its caller has left.
    pub(crate) fn answer(&self, id: AdminCommandId, answer: Result<Agreed, Refusal>) {
        let mut waiting = lock(&self.0);
        if let Some(caller) = waiting.callers.remove(&id) {
            let _ = caller.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_caller_gets_the_first_answer_to_its_own_command() {
        let (commands, (mailbox, _letters)) = (PendingCommands::default(), Mailbox::new());
        let command = || AdminCommand::Decommission(coterie_base::NodeName::new("a").unwrap());
        let answers = async {
            commands.answer(AdminCommandId(2), Err(Refusal::NotReady("x".into())));
            commands.answer(AdminCommandId(1), Err(Refusal::Busy));
            commands.answer(AdminCommandId(1), Ok(Agreed { placement: None }));
        };
        let (first, second, ()) = tokio::join!(
            commands.give(command(), &mailbox),
            commands.give(command(), &mailbox),
            answers
        );
        assert_eq!(first, Err(Refusal::Busy));
        assert_eq!(second, Err(Refusal::NotReady("x".into())));
    }
}

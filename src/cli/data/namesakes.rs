//! Notes for a command that has looked in the wrong place.
//!
//! A key, a group, a register and a register group can have the same name, and each command sees only
//! one of them. The look-up is a courtesy, so it has a short time limit and never fails a command.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::register_item;
use coterie_client::Client;
use coterie_proto::FindResponse;
use coterie_proto::find_response::Register;

use super::key_space::KeySpace;
use super::name::shown_bytes;
use crate::support::args::Target;
use crate::support::exit::{Coded, Exit};
use crate::support::suggestion::Suggestion;
use crate::support::term;

/// The longest that a look-up delays a command.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// What can have a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    Key,
    Group,
    Register,
    RegisterGroup,
}

/// What the user wants to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    Read,
    Delete,
}

/// What a command has looked for.
pub(crate) struct Sought<'a> {
    /// For an item, the kind of its group.
    pub(crate) holder: Holder,
    pub(crate) name: Bytes,
    pub(crate) sort: Option<Bytes>,
    pub(crate) intent: Intent,
    pub(crate) target: &'a Target,
}

impl Sought<'_> {
    /// Prints a note for everything else that has the name.
    pub(crate) async fn print_notes(&self, client: &Client) {
        for note in self.notes(client).await {
            term::note(note);
        }
    }

    pub(crate) async fn notes(&self, client: &Client) -> Vec<String> {
        let found = client.find(self.name.clone(), self.sort.clone(), LOOKUP_TIMEOUT).await;
        self.notes_on(&found.unwrap_or_default())
    }

    fn notes_on(&self, found: &FindResponse) -> Vec<String> {
        // The user has the right command, and has only chosen an empty range.
        if self.is_among(found) {
            return Vec::new();
        }
        let mut notes = Vec::new();
        if found.key {
            notes.push(self.note("an ordinary key", &self.for_single("")));
        }
        if found.group {
            notes.push(self.note_on_group());
        }
        notes.extend(found.registers.iter().map(|register| self.note_on_register(*register)));
        if found.register_group {
            notes.push(self.note_on_register_group());
        }
        // After a delete, silence would pass for proof that nothing has the name any more.
        if !found.complete && self.intent == Intent::Delete {
            let name = self.shown();
            notes.push(format!("note: could not check whether other data has the name {name}"));
        }
        notes
    }

    fn is_among(&self, found: &FindResponse) -> bool {
        match self.holder {
            Holder::Key => found.key,
            Holder::Group => found.group,
            Holder::Register => found.registers.iter().any(|register| register.database == 0),
            Holder::RegisterGroup => found.register_group,
        }
    }

    fn note_on_group(&self) -> String {
        match (&self.sort, self.intent) {
            (Some(_), _) => self.note("an item of an ordinary group", &self.for_single("")),
            (None, Intent::Read) => self.note("a group", &self.named("query")),
            (None, Intent::Delete) => {
                self.note("a group", &self.named("delete-range").flag("--all"))
            }
        }
    }

    fn note_on_register_group(&self) -> String {
        let command = match (&self.sort, self.intent) {
            (Some(_), _) => {
                return self.note("an item of a register group", &self.for_single("register "));
            }
            (None, Intent::Read) => self.named("register query"),
            (None, Intent::Delete) => {
                let prefix = register_item::encode(&self.name, b"").unwrap_or_default();
                Suggestion::new("register delete", self.target).option("--prefix", &prefix)
            }
        };
        self.note("a register group", &command)
    }

    fn note_on_register(&self, Register { database, is_collection }: Register) -> String {
        if database != 0 {
            let fact = self.fact(&format!("a key of Redis database {database}"));
            let verb = self.intent.verb();
            format!("{fact}. To {verb} it, use a Redis client, after SELECT {database}")
        } else if is_collection && self.intent == Intent::Read {
            format!("{}. To read it, use a Redis client", self.fact("a Redis collection"))
        } else {
            self.note("a register or Redis key", &self.for_single("register "))
        }
    }

    fn note(&self, what: &str, command: &Suggestion) -> String {
        format!("{}. To {} it, run: {command}", self.fact(what), self.intent.verb())
    }

    fn fact(&self, what: &str) -> String {
        let outcome = if self.intent == Intent::Delete { ", which was not deleted" } else { "" };
        format!("note: {} is {what}{outcome}", self.shown())
    }

    fn shown(&self) -> String {
        let name = shown_bytes(&self.name);
        match &self.sort {
            Some(sort) => format!("{} of {name}", shown_bytes(sort)),
            None => name,
        }
    }

    /// The `get` or `delete` of the subcommands that start with `family`.
    fn for_single(&self, family: &str) -> Suggestion {
        let verb = if self.intent == Intent::Read { "get" } else { "delete" };
        let command = self.named(&format!("{family}{verb}"));
        match &self.sort {
            Some(sort) => command.option("--sort", sort),
            None => command,
        }
    }

    fn named(&self, command: &str) -> Suggestion {
        Suggestion::new(command, self.target).name(&self.name)
    }
}

impl Intent {
    fn verb(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Delete => "delete",
        }
    }
}

/// The note for a scan that has found nothing in `scanned`, if the other key space has a match.
pub(crate) async fn note_on_prefix(
    scanned: KeySpace,
    prefix: &Bytes,
    client: &Client,
    target: &Target,
) -> Option<String> {
    let (other, what, command) = match scanned {
        KeySpace::Keys => (KeySpace::REGISTERS, "registers or Redis keys", "register scan"),
        KeySpace::Registers { .. } => (KeySpace::Keys, "ordinary keys or groups", "scan"),
    };
    let search = tokio::time::timeout(LOOKUP_TIMEOUT, other.has_prefix(client, prefix));
    let has_match = search.await.ok()?.ok()?;
    let command = Suggestion::new(command, target).name(prefix);
    has_match.then(|| format!("note: some {what} match. To list them, run: {command}"))
}

/// The error for exit code 3. It holds the notes, so that a JSON error stays the last line.
pub(crate) fn not_found(message: &str, notes: impl IntoIterator<Item = String>) -> anyhow::Error {
    let lines: Vec<String> = std::iter::once(message.to_owned()).chain(notes).collect();
    Coded::error(Exit::NotFound, lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notes(holder: Holder, intent: Intent, found: &FindResponse) -> Vec<String> {
        let target = &Target::default();
        Sought { holder, name: "n".into(), sort: None, intent, target }.notes_on(found)
    }

    fn register(database: u32, is_collection: bool) -> FindResponse {
        let registers = vec![Register { database, is_collection }];
        FindResponse { registers, complete: true, ..FindResponse::default() }
    }

    #[test]
    fn only_a_delete_mentions_a_look_up_that_failed() {
        let unknown = FindResponse::default();
        assert_eq!(notes(Holder::Key, Intent::Read, &unknown), [""; 0]);
        assert_eq!(
            notes(Holder::Key, Intent::Delete, &unknown),
            ["note: could not check whether other data has the name `n`"]
        );
    }

    #[test]
    fn an_empty_range_of_an_existing_group_gets_no_note() {
        let found = FindResponse { group: true, ..register(0, false) };
        assert_eq!(notes(Holder::Group, Intent::Read, &found), [""; 0]);
        assert_eq!(notes(Holder::Key, Intent::Read, &found).len(), 2);
    }

    #[test]
    fn no_command_is_suggested_that_cannot_reach_a_redis_key() {
        for (found, intent, advice) in [
            (register(0, true), Intent::Read, "To read it, use a Redis client"),
            (register(0, true), Intent::Delete, "run: coterie register delete n"),
            (register(3, false), Intent::Delete, "use a Redis client, after SELECT 3"),
        ] {
            let notes = notes(Holder::Key, intent, &found);
            assert!(notes.len() == 1 && notes[0].ends_with(advice), "{notes:?}");
        }
    }
}

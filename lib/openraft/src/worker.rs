//! The loop of the state machine's task. `build.rs` adds it to openraft's `core::sm::worker`, whose
//! own loop reads all committed entries into memory before it applies the first.

use super::*;

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Worker<C, SM> {
    /// Runs the core's commands one after another. The log decides how far it reads ahead.
    pub(super) async fn run(
        mut self,
        mut log: impl RaftLogReader<C>,
        mut commands: CommandReceiver<C, SM>,
    ) -> Result<(), StorageError<C>> {
        while let Some(command) = commands.recv().await {
            let Command::Apply { first, last, client_resp_channels } = command else {
                self.run_command(command).await?;
                continue;
            };
            let (since, end) = (first.index(), last.index() + 1);
            let mut proposers = client_resp_channels.into_iter().peekable();
            let entries = log.entries_stream(since..end).await.map_ok(move |entry| {
                let proposer = proposers.next_if(|(index, _)| *index == entry.index());
                let responder = proposer.map(|(_, responder)| responder);
                EntryResponderBuilder { entry, responder }.into_parts()
            });
            self.state_machine.apply(Box::pin(entries)).await.sto_apply(last.clone())?;
            let applied = Response::Apply(ApplyResult { since, end, last_applied: last });
            self.resp_tx.send(Notification::sm(CommandResult::new(Ok(applied)))).await.ok();
        }
        Ok(())
    }
}

//! Stores pauses and limits, and records from when each member must obey them.

use procession::consumer::Control;
use procession::{Consumer, Error, Handle, TenantLimits};

use crate::history::{Event, Member};
use crate::logs::Logs;
use crate::scenario::{Command, Key, tenant_of};
use crate::world::World;

/// The members that did not store a control must have applied it after this time.
const FOLLOW_WITHIN_MS: u64 = 1_000;

/// Stores the control through the newest member, or through a consumer that never runs.
pub(crate) async fn store(
    world: &World,
    logs: &Logs,
    members: &[(Member, &Handle)],
    command: Command,
) -> Result<(), Error> {
    let (scenario, idle) = (&world.scenario, idle_consumer(logs)?);
    let handle = members.last().map_or_else(|| idle.handle(), |(_, it)| (*it).clone());
    match command {
        Command::Pause(key) => {
            let control = match scenario.paused_tenant(key) {
                Some(tenant) => Control::PauseTenant(tenant.into()),
                None => Control::PauseGroup(key.to_string().into()),
            };
            handle.store_control(control).await?;
            let oblige = |member| {
                for key in scenario.paused_with(key) {
                    world.record(Event::StoredPause(member, key));
                }
            };
            oblige(None);
            oblige(members.last().map(|(member, _)| *member));
            // Real threads promise no time.
            if scenario.is_simulated() && members.len() > 1 {
                world.sleep_ms(FOLLOW_WITHIN_MS).await;
                members.iter().for_each(|(member, _)| oblige(Some(*member)));
            }
        }
        Command::Resume(key) => _ = handle.store_control(resume(world, key)).await?,
        Command::Limit(key, turns) => {
            let limits = TenantLimits::new();
            let limits = if turns == 0 { limits } else { limits.concurrency(turns) };
            handle.store_control(Control::LimitTenant(tenant_of(key).into(), limits)).await?;
        }
        _ => unreachable!("not a control"),
    }
    Ok(())
}

pub(crate) async fn resume_at_end(world: &World, logs: &Logs, key: Key) -> Result<(), Error> {
    store(world, logs, &[], Command::Resume(key)).await
}

/// Records the resume before it is stored, because a member may apply it at once.
fn resume(world: &World, key: Key) -> Control {
    let scenario = &world.scenario;
    for key in scenario.paused_with(key) {
        world.record(Event::StoredResume(key));
    }
    match scenario.paused_tenant(key) {
        Some(tenant) => Control::ResumeTenant(tenant.into()),
        None => Control::ResumeGroup(key.to_string().into()),
    }
}

fn idle_consumer(logs: &Logs) -> Result<Consumer, Error> {
    (logs.subscribe)().tenant("none", |_| None).build()
}

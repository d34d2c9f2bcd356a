//! Pauses and limits for the whole subscription.

use super::handle::Handle;
use crate::consumer::driver::controls;
use crate::controls::Control;
use crate::{Error, ErrorKind};

const OPERATION: &str = "store a control";
const NAME_BYTES_MAX: usize = 4096;

/// # Stored controls
impl Handle {
    /// Pauses or resumes a key or a tenant, or sets a tenant's limits, for all members of the subscription. Returns
    /// whether that changed the stored controls, which [`Status::controls`](crate::Status::controls) lists.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(handle: Handle) -> Result<(), Error> {
    /// handle.store_control(Control::PauseTenant("acme".into())).await?;
    /// let limits = TenantLimits::new().concurrency(50);
    /// handle.store_control(Control::LimitTenant("globex".into(), limits)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// When this returns, the control is durable and this member has applied it. The other members apply it within
    /// about a second, and every member reads the controls before it starts a partition. Members of releases without
    /// this method ignore them.
    ///
    /// A stored pause is independent of [`pause_group`](Self::pause_group) and [`pause_tenant`](Self::pause_tenant):
    /// each needs its own resume.
    ///
    /// File logs and PostgreSQL keep the controls with the first log of the subscription. Other backends need
    /// [`ConsumerBuilder::controls`](crate::ConsumerBuilder::controls).
    ///
    /// # Cancel safety
    /// If the future is dropped, the control may have been stored. The call can be repeated.
    ///
    /// # Errors
    /// - [`Unsupported`](ErrorKind::Unsupported) if the consumer has no log for controls.
    /// - [`Config`](ErrorKind::Config) for a limit of 0, for a name above 4 KiB, and for a tenant if the consumer has
    ///   none.
    /// - [`Full`](ErrorKind::Full) beyond 10,000 controls.
    /// - [`Closed`](ErrorKind::Closed) if the consumer has stopped.
    /// - An error of the store. The control may have been stored then.
    pub async fn store_control(&self, control: Control) -> Result<bool, Error> {
        let engine = self.running_engine(OPERATION)?;
        let Some(store) = &engine.options().controls else {
            return Err(Error::new(ErrorKind::Unsupported, OPERATION).with_hint(
                "the consumer has no log for controls; name one with the setting `controls`",
            ));
        };
        if let Some(hint) = refusal(&control, engine.options().tenant.is_some()) {
            return Err(Error::new(ErrorKind::Config, OPERATION).with_hint(hint));
        }
        controls::store(&engine, &**store, &control).await
    }

    /// Applies every control that was stored before the call. For the admin server.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    pub async fn refresh_controls(&self) -> Result<(), Error> {
        controls::refresh(&*self.running_engine("read the stored controls")?).await
    }

    /// The value of [`Status::controls`](crate::Status::controls). For the admin server.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn stored_controls(&self) -> Option<Vec<Control>> {
        self.engine()?.locked(|state| state.stored_controls())
    }
}

fn refusal(control: &Control, has_tenants: bool) -> Option<&'static str> {
    match control {
        _ if control.name().as_bytes().len() > NAME_BYTES_MAX => {
            Some("the name of a key or tenant may have at most 4,096 bytes here")
        }
        Control::PauseGroup(_) | Control::ResumeGroup(_) => None,
        _ if !has_tenants => {
            Some("the consumer has no tenants; configure how it finds a key's tenant")
        }
        Control::LimitTenant(_, limits) => limits.refusal(),
        Control::PauseTenant(_) | Control::ResumeTenant(_) => None,
    }
}

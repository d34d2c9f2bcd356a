//! The executor of a consumer.

use std::ops::{Deref, DerefMut};

use crate::executor::{Chains, ExtendedExecutor, GroupExecutor};
use crate::types::{Budget, Claim};

/// Only the default executor is also an [`ExtendedExecutor`].
pub(crate) enum Executor {
    Default(Box<Chains>),
    Custom(Box<dyn GroupExecutor>),
}

/// These methods run after every change, so they avoid a dynamic call for the default executor.
impl Executor {
    #[inline]
    pub(super) fn credit(&mut self) -> Option<(Claim, Budget)> {
        match self {
            Self::Default(chains) => chains.credit(),
            Self::Custom(executor) => executor.credit(),
        }
    }

    #[inline]
    pub(super) fn is_over_budget(&mut self) -> bool {
        match self {
            Self::Default(chains) => chains.is_over_budget(),
            Self::Custom(executor) => executor.is_over_budget(),
        }
    }

    #[inline]
    pub(super) fn extended(&self) -> Option<&impl ExtendedExecutor> {
        if let Self::Default(chains) = self { Some(&**chains) } else { None }
    }

    #[inline]
    pub(super) fn extended_mut(&mut self) -> Option<&mut impl ExtendedExecutor> {
        if let Self::Default(chains) = self { Some(&mut **chains) } else { None }
    }
}

impl Deref for Executor {
    type Target = dyn GroupExecutor;

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Self::Default(chains) => &**chains,
            Self::Custom(executor) => &**executor,
        }
    }
}

impl DerefMut for Executor {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            Self::Default(chains) => &mut **chains,
            Self::Custom(executor) => &mut **executor,
        }
    }
}

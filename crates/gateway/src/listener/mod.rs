//! How clients arrive: threads, TLS, the startup packet, authentication, cancel requests.

mod accept;
mod authentication;
pub(crate) mod cancel;
pub(crate) mod connect_privilege;
pub mod gateway;
pub(crate) mod login_settings;
pub(crate) mod meter;
pub(crate) mod port;
pub mod proxy;
pub(crate) mod signal;
pub(crate) mod startup;
mod subject;
pub mod tls;
pub(crate) mod worker;

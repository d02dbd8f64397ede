//! RPC handlers and their registry.

use std::sync::OnceLock;

use super::server_side::{IncomingRequest, ReplyTo};
use crate::NodeId;
use crate::rpc::{RejectReason, Request, ServiceId};

/// The handler for one type of request.
pub trait Service: Send + Sync + 'static {
    type Request: Request;

    /// Replies, or hands `reply` to another task or thread. Runs on the connection's task and must not block.
    fn handle(&self, from: &NodeId, request: Self::Request, reply: ReplyTo<<Self::Request as Request>::Reply>);
}

/// A handler for undecoded requests: a single [`Service`], or a [`Services`] registry.
pub trait Dispatch: Send + Sync + 'static {
    /// Decodes and handles the request, or rejects it.
    fn dispatch(&self, request: IncomingRequest<'_>);
}

impl<S: Service> Dispatch for S {
    fn dispatch(&self, incoming: IncomingRequest<'_>) {
        match incoming.accept::<S::Request>() {
            Ok((request, reply)) => self.handle(incoming.from, request, reply),
            Err(reason) => incoming.reject(reason),
        }
    }
}

/// Routes requests by service ID, without locking. Services can be registered while links are running.
pub struct Services {
    handlers: [OnceLock<Box<dyn Dispatch>>; 256],
    is_authorized: Box<dyn Fn(&NodeId) -> bool + Send + Sync>,
}

impl Services {
    /// Creates an empty registry. Nodes that fail `is_authorized` get [`RejectReason::NotHeld`] from every service.
    pub fn new(is_authorized: impl Fn(&NodeId) -> bool + Send + Sync + 'static) -> Self {
        Self { handlers: [const { OnceLock::new() }; 256], is_authorized: Box::new(is_authorized) }
    }

    /// Adds a service. Until then, its requests get [`RejectReason::UnknownService`].
    ///
    /// # Panics
    /// If its ID is already registered, or is not in [`ServiceId::ALL`].
    pub fn register<S: Service>(&self, service: S) {
        let id = <S::Request as Request>::SERVICE;
        assert!(ServiceId::ALL.contains(&id), "{id:?} is not part of the protocol");
        assert!(self.handlers[usize::from(id.0)].set(Box::new(service)).is_ok(), "duplicate {id:?}");
    }
}

impl Dispatch for Services {
    fn dispatch(&self, request: IncomingRequest<'_>) {
        if !(self.is_authorized)(request.from) {
            return request.reject(RejectReason::NotHeld);
        }
        match self.handlers[usize::from(request.service.0)].get() {
            Some(handler) => handler.dispatch(request),
            None => request.reject(RejectReason::UnknownService),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::link::{Class, testing};

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[derive(Deserialize, Serialize)]
    struct Add<const ID: u8>(u8);

    impl<const ID: u8> Request for Add<ID> {
        const SERVICE: ServiceId = ServiceId(ID);
        type Reply = u8;
    }

    struct Adder<const ID: u8>;

    impl<const ID: u8> Service for Adder<ID> {
        type Request = Add<ID>;

        fn handle(&self, _: &NodeId, request: Add<ID>, reply: ReplyTo<u8>) {
            reply.send(&(request.0 + ID), true);
        }
    }

    #[test]
    #[should_panic(expected = "not part of the protocol")]
    fn unlisted_service_cannot_be_registered() {
        Services::new(|_| true).register(Adder::<200>);
    }

    #[tokio::test]
    async fn routes_requests_to_registered_services() {
        let services = Arc::new(Services::new(|_| true));
        let a = testing::start(testing::config("a"), services.clone()).await;
        let b = testing::start(testing::config("b"), services.clone()).await;
        testing::connect(&a, &[("b", &b)]).await;
        let link = a.link(&"b".into()).unwrap();

        services.register(Adder::<1>);
        assert_eq!(link.call(Class::Bulk, &Add::<2>(1), TIMEOUT).await, Err(RejectReason::UnknownService.into()));
        services.register(Adder::<2>);
        assert_eq!(link.call(Class::Bulk, &Add::<1>(1), TIMEOUT).await, Ok(2));
        assert_eq!(link.call(Class::Bulk, &Add::<2>(1), TIMEOUT).await, Ok(3));
    }
}

//! The token that a thread's calls carry, and the reason if a server refuses the client's certificate.

use std::cell::RefCell;
use std::rc::Rc;

use http::request::Parts;
use http::{HeaderValue, Request};
use quorate_client::{Cluster, Error, Token, is_refused_token};

use crate::wire::Fault;

/// The token of the load's user, shared by the calls of a thread.
#[derive(Debug)]
pub struct Access {
    cluster: Cluster,
    current: RefCell<(Token, Option<HeaderValue>)>,
}

impl Access {
    /// Signs in, if the load has a user.
    pub async fn new(cluster: &Cluster) -> Result<Rc<Access>, Error> {
        let access = Access {
            cluster: cluster.clone(),
            current: RefCell::default(),
        };
        access.renew(None).await?;
        Ok(Rc::new(access))
    }

    /// The token now.
    pub fn current(&self) -> Token {
        self.current.borrow().0.clone()
    }

    /// A request with this head and the token.
    pub fn request(&self, head: &Parts) -> Request<()> {
        let mut request = Request::from_parts(head.clone(), ());
        if let Some(token) = &self.current.borrow().1 {
            request.headers_mut().insert("token", token.clone());
        }
        request
    }

    /// The fault, with the reason if the server has refused the client's certificate. A client learns that
    /// only from a connection that ends.
    pub fn explained(&self, fault: Fault) -> Fault {
        match (fault, self.cluster.dialer().refusal()) {
            (Fault::Connection(_), Some(why)) => Fault::Connection(why),
            (fault, _) => fault,
        }
    }

    /// Replaces a token that a server has refused.
    pub async fn renew(&self, refused: Option<&Token>) -> Result<(), Error> {
        let token = self.cluster.token(refused).await?;
        let header = token.0.as_ref();
        let header = header.and_then(|token| HeaderValue::from_bytes(token.as_encoded_bytes()).ok());
        *self.current.borrow_mut() = (token, header);
        Ok(())
    }
}

/// Whether a call failed for its token alone, so that it was not executed.
pub fn is_refused(fault: &Fault) -> bool {
    matches!(fault, Fault::Status { code, message } if is_refused_token((*code).into(), message))
}

//! The user that a client asks as. The server gives a token for name and password, and each call carries it.

use std::fmt;

use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tokio::sync::{Mutex, MutexGuard};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::ServerError;

/// A connection whose calls carry a token.
pub type Connection = InterceptedService<Channel, Token>;

/// The token that a call carries. `None` if no user is named, or if the server has authentication disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token(pub Option<AsciiMetadataValue>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A user, with the token of the last sign-in.
pub struct Login {
    /// Name and password; `None` if the caller supplied the token.
    credentials: Option<(String, String)>,
    token: Mutex<Option<Token>>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Passwords and tokens must not reach logs.
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

impl Login {
    /// Authenticates with a password, and again whenever the server rejects the token.
    pub fn with_password(name: String, password: String) -> Login {
        Login {
            credentials: Some((name, password)),
            token: Mutex::new(None),
        }
    }

    /// Sends this token with every request. It is never renewed.
    pub fn with_token(token: AsciiMetadataValue) -> Login {
        Login::fixed(Token(Some(token)))
    }

    /// The name and password, unless the caller supplied the token.
    pub(crate) fn credentials(&self) -> Option<(String, String)> {
        self.credentials.clone()
    }

    /// The current token. Other callers wait while the guard is held.
    pub(crate) async fn token_slot(&self) -> MutexGuard<'_, Option<Token>> {
        self.token.lock().await
    }

    /// A login that sends this token, or none, and never renews it.
    pub(crate) fn fixed(token: Token) -> Login {
        Login {
            credentials: None,
            token: Mutex::new(Some(token)),
        }
    }

    /// Forgets a token that a server has refused, unless another call has replaced it already.
    pub(crate) async fn forget_token(&self, refused: &Token) {
        self.token.lock().await.take_if(|token| token == refused);
    }

    /// The token for the next call. `refused` is one that the server has refused. Callers that meet the same
    /// refusal at once share one new sign-in.
    pub(crate) async fn token(&self, channel: &Channel, refused: Option<&Token>) -> Result<Token, Status> {
        let mut current = self.token.lock().await;
        let (name, password) = match (&*current, &self.credentials) {
            (Some(token), Some(_)) if Some(token) != refused => return Ok(token.clone()),
            (_, Some(credentials)) => credentials.clone(),
            (token, None) => return Ok(token.clone().unwrap_or_default()),
        };
        let request = AuthenticateRequest { name, password };
        let token = match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(answer) => {
                let token = answer.into_inner().token.parse();
                Some(token.map_err(|_| Status::internal("the server sent a token that is not ASCII"))?)
            }
            Err(status) if ServerError::of(&status) == Some(ServerError::AuthNotEnabled) => None,
            Err(status) => return Err(status),
        };
        Ok(current.insert(Token(token)).clone())
    }
}

/// Whether a call was refused for its token alone. The server has then done nothing.
pub fn is_refused_token(code: Code, message: &str) -> bool {
    match ServerError::from_message(message) {
        Some(ServerError::InvalidToken) => code == Code::Unauthenticated,
        // Users were changed, or switched on, since the token was given.
        Some(ServerError::AuthOldRevision | ServerError::UserEmpty) => code == Code::InvalidArgument,
        _ => false,
    }
}

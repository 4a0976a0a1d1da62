//! The calls about the history of keys, and reverting a prefix.

use quorate_admin::history::{
    Check, CheckRequest, History, HistoryRequest, Keys, KeysRequest, Preview, PreviewRequest, RevertRequest,
    Reverted,
};

use crate::{Context, Error};

pub(crate) async fn history(ctx: &Context, request: HistoryRequest) -> Result<History, Error> {
    Ok(ctx
        .replica()
        .history(&ctx.caller, &request, &ctx.progress)
        .await?)
}

pub(crate) async fn preview(ctx: &Context, request: PreviewRequest) -> Result<Preview, Error> {
    Ok(ctx
        .replica()
        .preview_revert(&ctx.caller, request, &ctx.progress)
        .await?)
}

pub(crate) async fn revert(ctx: &Context, request: RevertRequest) -> Result<Reverted, Error> {
    Ok(ctx.replica().revert(&ctx.caller, &request, &ctx.progress).await?)
}

pub(crate) async fn keys(ctx: &Context, request: KeysRequest) -> Result<Keys, Error> {
    Ok(ctx.replica().revert_keys(&ctx.caller, request).await?)
}

pub(crate) async fn check(ctx: &Context, request: CheckRequest) -> Result<Check, Error> {
    Ok(ctx.replica().revert_check(&ctx.caller, request).await?)
}

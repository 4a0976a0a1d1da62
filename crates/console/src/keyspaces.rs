//! The calls for ZooKeeper's nodes and Consul's keys and services.

use quorate_admin::Done;
use quorate_admin::keys::Swapped;
use quorate_admin::keyspaces::{
    EndSessionRequest, GetObjectRequest, GotObject, Objects, ObjectsRequest, PutObjectRequest,
    RestoreRequest, RestoreResult,
};
use quorate_admin::services::{Services, ServicesRequest};

use crate::{Context, Error};

pub(crate) async fn get(ctx: &Context, request: GetObjectRequest) -> Result<GotObject, Error> {
    Ok(ctx.handles().diagnostics.get_object(&ctx.caller, request).await?)
}

pub(crate) async fn put(ctx: &Context, request: PutObjectRequest) -> Result<Swapped, Error> {
    Ok(ctx.handles().diagnostics.put_object(&ctx.caller, request).await?)
}

pub(crate) async fn end_session(ctx: &Context, request: EndSessionRequest) -> Result<Done, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .end_session(&ctx.caller, request)
        .await?)
}

pub(crate) async fn objects(ctx: &Context, request: ObjectsRequest) -> Result<Objects, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .revert_objects(&ctx.caller, request)
        .await?)
}

pub(crate) async fn restore(ctx: &Context, request: RestoreRequest) -> Result<RestoreResult, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .restore_objects(&ctx.caller, request)
        .await?)
}

pub(crate) async fn services(ctx: &Context, request: ServicesRequest) -> Result<Services, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .list_services(&ctx.caller, request)
        .await?)
}

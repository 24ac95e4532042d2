//! The StorageClass whose volumes go to a node's bulk disk.

use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Resource};

use crate::Error;
use crate::context::{Change, Context};
use crate::error::{CONFLICT, tolerate};

const NAME: &str = "bulk";
/// The provisioner's usual name, in the directory where a node mounts its bulk disk.
const PATH_PATTERN: &str = "bulk/{{ .PVName }}_{{ .PVC.Namespace }}_{{ .PVC.Name }}";

/// Creates the class if it is missing. An existing one may be the administrator's.
pub async fn ensure(context: &Context) -> Result<(), Error> {
    let api = Api::<StorageClass>::all(context.client.clone());
    if api.get_opt(NAME).await?.is_some() {
        return Ok(());
    }
    let result = api.create(&PostParams::default(), &class()).await;
    if let Some(created) = tolerate(&[CONFLICT], result)? {
        let change = Change::normal("Created", "created for claims on the nodes' bulk disks");
        context.record(created.object_ref(&()), change).await;
    }
    Ok(())
}

fn class() -> StorageClass {
    let parameters = [
        ("pathPattern".into(), PATH_PATTERN.into()),
        // Otherwise the path must start with NAMESPACE/CLAIM/. The pattern uses only object names,
        // which cannot contain a slash.
        ("allowUnsafePathPattern".into(), "true".into()),
    ];
    StorageClass {
        metadata: ObjectMeta {
            name: Some(NAME.into()),
            // For the default type, hostPath, the kubelet would create a missing directory.
            annotations: Some([("defaultVolumeType".into(), "local".into())].into()),
            ..ObjectMeta::default()
        },
        provisioner: "rancher.io/local-path".into(),
        parameters: Some(parameters.into()),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        ..StorageClass::default()
    }
}

// Generated from the OpenAPI document by `scripts/console.sh types`. Do not edit.

export interface paths {
  "/access-keys": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["create_access_key"];
    delete: operations["delete_access_key"];
    patch: operations["update_access_key"];
  };
  "/access-tests": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["test_access"];
  };
  "/backups": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_backups"];
  };
  "/balancer": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_balancer"];
    put: operations["set_balancer"];
  };
  "/balancer/plan": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["plan_balancer"];
  };
  "/buckets": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_all_buckets"];
  };
  "/container-report": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_container_report"];
  };
  "/containers": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_containers"];
  };
  "/containers/{id}": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_container"];
  };
  "/containers/{id}/keys": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_container_keys"];
  };
  "/events": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_cluster_events"];
  };
  "/group": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_group"];
    delete: operations["delete_group"];
  };
  "/group/members": {
    parameters: {
      query?: never;
      path?: never;
    };
    put: operations["add_group_member"];
    delete: operations["remove_group_member"];
  };
  "/group/resume": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["resume_group"];
  };
  "/groups": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_groups"];
  };
  "/hosts": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_hosts"];
  };
  "/hosts/{name}": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_host"];
  };
  "/hosts/{name}/drain": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["check_host_drain"];
    put: operations["set_host_drain"];
  };
  "/managers": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_managers"];
  };
  "/nodes": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_datanodes"];
  };
  "/nodes/{id}": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_datanode"];
  };
  "/nodes/{id}/disks": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_datanode_disks"];
  };
  "/nodes/{id}/drain-check": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["check_datanode_drain"];
  };
  "/nodes/{id}/state": {
    parameters: {
      query?: never;
      path?: never;
    };
    put: operations["set_datanode_state"];
  };
  "/nodes/{id}/stop-check": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["check_datanode_stop"];
  };
  "/policies": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_identity_policies"];
    post: operations["create_identity_policy"];
  };
  "/policy": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_identity_policy"];
    put: operations["update_identity_policy"];
    delete: operations["delete_identity_policy"];
  };
  "/policy/attachments": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_policy_attachments"];
    put: operations["attach_policy"];
    delete: operations["detach_policy"];
  };
  "/series": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_request_series"];
  };
  "/series/capacity": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_capacity_series"];
  };
  "/session": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_session"];
    post: operations["log_in"];
    delete: operations["log_out"];
  };
  "/session/oidc/finish": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["finish_oidc_login"];
  };
  "/session/oidc/start": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["start_oidc_login"];
  };
  "/session/options": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_login_options"];
  };
  "/session/password": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["log_in_with_password"];
  };
  "/status": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_cluster_status"];
  };
  "/tasks": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_tasks"];
  };
  "/tenants": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_tenants"];
    post: operations["create_tenant"];
  };
  "/tenants/{tenant}": {
    parameters: {
      query?: never;
      path?: never;
    };
    delete: operations["delete_tenant"];
  };
  "/tenants/{tenant}/users": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_tenant_users"];
    put: operations["set_tenant_role"];
    post: operations["add_tenant_user"];
    delete: operations["remove_tenant_user"];
  };
  "/usage": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_usage"];
  };
  "/usage/small-files": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_small_files"];
  };
  "/user": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_user"];
    delete: operations["delete_user"];
    patch: operations["update_user"];
  };
  "/users": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_users"];
    post: operations["create_user"];
  };
  "/volumes": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_volumes"];
    post: operations["create_volume"];
  };
  "/volumes/{volume}": {
    parameters: {
      query?: never;
      path?: never;
    };
    delete: operations["delete_volume"];
    patch: operations["update_volume"];
  };
  "/volumes/{volume}/buckets": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_buckets"];
    post: operations["create_bucket"];
  };
  "/volumes/{volume}/buckets/{bucket}": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_bucket"];
    delete: operations["delete_bucket"];
    patch: operations["update_bucket"];
  };
  "/volumes/{volume}/buckets/{bucket}/encryption": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_bucket_encryption"];
    put: operations["set_bucket_encryption"];
  };
  "/volumes/{volume}/buckets/{bucket}/lifecycle-rules": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_lifecycle_rules"];
    put: operations["replace_lifecycle_rule"];
    post: operations["add_lifecycle_rule"];
    delete: operations["delete_lifecycle_rule"];
  };
  "/volumes/{volume}/buckets/{bucket}/object": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_object"];
  };
  "/volumes/{volume}/buckets/{bucket}/object/download": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["download_object"];
  };
  "/volumes/{volume}/buckets/{bucket}/object/preview": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["preview_object"];
  };
  "/volumes/{volume}/buckets/{bucket}/object/restore": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["restore_object_version"];
  };
  "/volumes/{volume}/buckets/{bucket}/object/share": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["share_object"];
  };
  "/volumes/{volume}/buckets/{bucket}/object/upload": {
    parameters: {
      query?: never;
      path?: never;
    };
    put: operations["upload_object"];
  };
  "/volumes/{volume}/buckets/{bucket}/objects": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_objects"];
  };
  "/volumes/{volume}/buckets/{bucket}/objects/delete": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["delete_objects"];
  };
  "/volumes/{volume}/buckets/{bucket}/objects/delete-folder": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["delete_folder"];
  };
  "/volumes/{volume}/buckets/{bucket}/objects/find": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["find_objects"];
  };
  "/volumes/{volume}/buckets/{bucket}/policy": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_bucket_policy"];
    put: operations["set_bucket_policy"];
    delete: operations["delete_bucket_policy"];
  };
  "/volumes/{volume}/buckets/{bucket}/public-access-block": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_public_access_block"];
    put: operations["set_public_access_block"];
  };
  "/volumes/{volume}/buckets/{bucket}/replication": {
    parameters: {
      query?: never;
      path?: never;
    };
    put: operations["set_bucket_replication"];
  };
  "/volumes/{volume}/buckets/{bucket}/restores": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_restores"];
    post: operations["start_restore"];
  };
  "/volumes/{volume}/buckets/{bucket}/restores/dry-run": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["plan_restore"];
  };
  "/volumes/{volume}/buckets/{bucket}/restores/{restore}": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_restore"];
  };
  "/volumes/{volume}/buckets/{bucket}/restores/{restore}/cancel": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["cancel_restore"];
  };
  "/volumes/{volume}/buckets/{bucket}/restores/{restore}/skipped": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_skipped_changes"];
  };
  "/volumes/{volume}/buckets/{bucket}/snapshot-schedule": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_bucket_schedule"];
    put: operations["set_bucket_schedule"];
    delete: operations["delete_bucket_schedule"];
  };
  "/volumes/{volume}/buckets/{bucket}/snapshot-schedule/exemption": {
    parameters: {
      query?: never;
      path?: never;
    };
    put: operations["exempt_bucket"];
  };
  "/volumes/{volume}/buckets/{bucket}/snapshots": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["list_snapshots"];
    post: operations["create_snapshot"];
    delete: operations["delete_snapshot"];
  };
  "/volumes/{volume}/buckets/{bucket}/snapshots/diff": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["diff_snapshots"];
  };
  "/volumes/{volume}/buckets/{bucket}/uploads": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["start_upload"];
    delete: operations["abort_upload"];
  };
  "/volumes/{volume}/buckets/{bucket}/uploads/complete": {
    parameters: {
      query?: never;
      path?: never;
    };
    post: operations["complete_upload"];
  };
  "/volumes/{volume}/buckets/{bucket}/uploads/part": {
    parameters: {
      query?: never;
      path?: never;
    };
    put: operations["upload_part"];
  };
  "/volumes/{volume}/snapshot-schedule": {
    parameters: {
      query?: never;
      path?: never;
    };
    get: operations["get_volume_schedule"];
    put: operations["set_volume_schedule"];
    delete: operations["delete_volume_schedule"];
  };
}
export type webhooks = Record<string, never>;
export interface components {
  schemas: {
    AccessKeyExpiry: {
      expires: components["schemas"]["Time"] | null;
    };
    AccessKeyOwner: {
      expires?: components["schemas"]["Time"] | null;
      user: string;
    };
    AccessStatement: {
      decides: boolean;
      groups: string[];
      index: number;
      isDeny: boolean;
      isDirect: boolean;
      policy?: string | null;
      text: string;
    };
    AccessTest: {
      action: components["schemas"]["TestedAction"];
      address?: string | null;
      bucket?: string | null;
      groups?: string[] | null;
      key?: string | null;
      tls?: boolean | null;
      user: string;
    };
    AccessVerdict: {
      address: string;
      allowed: boolean;
      detail?: string | null;
      groups: string[];
      hidesBucketPolicy: boolean;
      isKeyMissing: boolean;
      rule: string;
      statements: components["schemas"]["AccessStatement"][];
      tls: boolean;
      volume: string;
    };
    BackgroundTask: {
      address: string;
      failures: number;
      host: string;
      lastError: string | null;
      lastErrorAt: string | null;
      lastSuccessAt: string | null;
      name: string;
      progress: string | null;
      role: string;
      state: string;
      steps: number;
      subject: string | null;
    };
    BackgroundTasks: {
      tasks: components["schemas"]["BackgroundTask"][];
      total: number;
    };
    BackupPin: {
      backup: string;
      bytes: number | null;
    };
    BackupSchedule: {
      intervalSeconds: number;
      lastError: string | null;
      lastSuccess: components["schemas"]["Time"] | null;
      retentionSeconds: number;
      target: string;
    };
    Backups: {
      backups: components["schemas"]["StoredBackup"][];
      pins: components["schemas"]["BackupPin"][];
      schedule: components["schemas"]["BackupSchedule"] | null;
      warning: string | null;
    };
    Balancer: {
      datanodes: number;
      emptiest: number;
      fullest: number;
      isRepairStopped: boolean;
      mean: number;
      moved: number;
      movedBytes: number;
      moving: components["schemas"]["BalancerMove"][];
      planned: components["schemas"]["BalancerMove"][];
      running: boolean;
      threshold: number;
    };
    BalancerChange: {
      running: boolean;
      threshold?: number | null;
    };
    BalancerMove: {
      container: string;
      from: components["schemas"]["DatanodeRef"];
      size: number;
      to: components["schemas"]["DatanodeRef"];
    };
    Bucket: {
      created: components["schemas"]["Time"];
      hasObjectLock: boolean;
      isReachableOverS3: boolean;
      keyCount: number;
      layout: components["schemas"]["BucketLayout"];
      link?: components["schemas"]["BucketLink"] | null;
      name: string;
      owner: string;
      quotaBytes: number;
      quotaNames: number;
      replicatedBytes: number;
      replication: string;
      usedBytes: number;
      versioning: components["schemas"]["BucketVersioning"];
      volume: string;
      warnings?: string[] | null;
    };
    BucketChange: {
      owner?: string | null;
      quotaBytes?: number | null;
      quotaNames?: number | null;
      versioning?: components["schemas"]["BucketVersioning"] | null;
    };
    BucketEncryption: {
      kmsKey?: string | null;
      mode: components["schemas"]["BucketEncryptionMode"];
    };
    BucketEncryptionMode: "none" | "sse-s3" | "sse-kms";
    BucketLayout: "OBJECT_STORE" | "FILE_SYSTEM_OPTIMIZED";
    BucketLink: {
      bucket: string;
      volume: string;
    };
    BucketPolicy: {
      document: string;
      warnings?: string[];
    };
    BucketReplication: {
      replication: string;
    };
    BucketVersioning: "off" | "enabled" | "suspended";
    CapacitySeries: {
      available: number[];
      time: number[];
      total: number[];
      used: number[];
    };
    CapacityStatus: {
      available: number;
      fullInDays: number | null;
      fullest: components["schemas"]["FullestDatanode"] | null;
      total: number;
      usable: components["schemas"]["UsableSpace"] | null;
      used: number;
    };
    ClusterStatus: {
      capacity: components["schemas"]["CapacityStatus"] | null;
      containers: components["schemas"]["ContainerTotals"] | null;
      conversions: components["schemas"]["ConversionStatus"][];
      data: components["schemas"]["DataVerdict"];
      datanodes: components["schemas"]["DatanodeTotals"] | null;
      drains: components["schemas"]["DrainStatus"][];
      gateways: components["schemas"]["GatewayStatus"][];
      hosts: components["schemas"]["HostTotals"] | null;
      level: components["schemas"]["StatusLevel"];
      om: components["schemas"]["ManagerGroupStatus"];
      problems: components["schemas"]["StatusProblem"][];
      repair: components["schemas"]["RepairStatus"] | null;
      scm: components["schemas"]["ManagerGroupStatus"];
      sites: components["schemas"]["SiteStatus"][];
      space: components["schemas"]["SpaceStatus"] | null;
      spreading: components["schemas"]["SpreadStatus"] | null;
      survives: components["schemas"]["Survival"];
      time: components["schemas"]["Time"];
    };
    Container: {
      blocks: number;
      id: string;
      opened: components["schemas"]["Time"];
      packedInto?: string | null;
      replicas: components["schemas"]["ContainerReplica"][];
      replication: string;
      state: string;
      used: number;
    };
    ContainerKey: {
      bucket: string;
      isCurrent: boolean;
      key: string;
      size: number;
      snapshots: string[];
      uploadId?: string | null;
      versionId?: string | null;
      volume: string;
    };
    ContainerKeyPage: {
      items: components["schemas"]["ContainerKey"][];
      next: string | null;
      searched: number;
    };
    ContainerProblem: {
      cause?: string | null;
      health: string;
      id: string;
      readableReplicas: number;
    };
    ContainerReplica: {
      blocks: number;
      datanode: components["schemas"]["DatanodeRef"];
      digest?: string | null;
      isMember: boolean;
      shard?: number | null;
      state: string;
      used: number;
    };
    ContainerReport: {
      closing: number;
      copying: number;
      deleting: number;
      healthy: number;
      isRepairStopped: boolean;
      misplaced: number;
      missing: number;
      open: number;
      overReplicated: number;
      rolledBack: number;
      unchecked: number;
      underReplicated: number;
      unhealthy: number;
      worst: components["schemas"]["ContainerProblem"][];
    };
    ContainerTotals: {
      healthy: number;
      misReplicated: number;
      missing: number;
      open: number;
      overReplicated: number;
      total: number;
      underReplicated: number;
      unhealthy: number;
    };
    ConversionStatus: {
      bucket: string;
      bytesDone: number;
      bytesLeft: number;
      objectsDone: number;
      objectsLeft: number;
      replication: string;
    };
    DataState: "SAFE" | "DEGRADED" | "UNAVAILABLE" | "UNKNOWN";
    DataVerdict: {
      state: components["schemas"]["DataState"];
      summary: string;
    };
    Datanode: {
      address: string;
      available: number;
      capacity: number;
      containers: number;
      corruptBlocks: number;
      disks: number;
      failedDisks: number;
      health: string;
      host: string;
      id: string;
      lastHeartbeatAgeMs: number;
      machine?: string | null;
      maintenanceEnd?: components["schemas"]["Time"] | null;
      progress?: components["schemas"]["DrainProgress"] | null;
      rack: string;
      state: string;
      used: number;
      version: string;
    };
    DatanodeDisk: {
      available: number;
      capacity: number;
      detail?: string | null;
      devices: components["schemas"]["DiskDevice"][];
      media?: string | null;
      path: string;
      replicas?: number | null;
      state: string;
      used: number;
    };
    DatanodeDisks: {
      disks: components["schemas"]["DatanodeDisk"][];
      isLive: boolean;
    };
    DatanodeRef: {
      address: string;
      id: string;
    };
    DatanodeTotals: {
      dead: number;
      disks: number;
      failedDisks: number;
      healthy: number;
      outOfService: number;
      stale: number;
      total: number;
      withoutDisk: number;
    };
    DeleteFailure: {
      code: string;
      key: string;
      message: string;
      versionId?: string | null;
    };
    DeleteFolder: {
      after?: string | null;
      allVersions?: boolean | null;
      prefix: string;
    };
    DeleteResult: {
      deleted: number;
      failures: components["schemas"]["DeleteFailure"][];
      next?: string | null;
    };
    DeleteTarget: {
      key: string;
      versionId?: string | null;
    };
    DeleteTargets: {
      objects: components["schemas"]["DeleteTarget"][];
    };
    DiskDevice: {
      name: string;
      serial: string | null;
    };
    DrainProgress: {
      bytesLeft: number;
      containersLeft: number;
      containersTotal: number;
      percentDone?: number | null;
      waits: components["schemas"]["DrainWait"][];
    };
    DrainStatus: {
      address: string;
      bytesAtPeak: number;
      bytesLeft: number;
      containersAtPeak: number;
      containersLeft: number;
      id: string;
      operation: string;
    };
    DrainVerdict: {
      reasons: components["schemas"]["StopReason"][];
    };
    DrainWait: {
      containers: number;
      datanodes: components["schemas"]["DatanodeRef"][];
      examples: string[];
      needsAdmin: boolean;
      reason: string;
      text: string;
    };
    ErrorBody: {
      code: string;
      message: string;
      requestId: string;
    };
    FailureDomain: "NOTHING" | "DISK" | "HOST" | "RACK";
    FullestDatanode: {
      address: string;
      available: number;
      id: string;
      total: number;
    };
    GatewayStatus: {
      address: string;
      role: string;
      version: string;
    };
    Host: {
      available: number;
      capacity: number;
      certificates: string[];
      disks: components["schemas"]["DatanodeDisk"][];
      name: string;
      rack: string | null;
      restarting: string[];
      roles: components["schemas"]["HostRole"][];
      state: string;
      unusedDisks: string[];
    };
    HostDrain: {
      draining: boolean;
      force?: boolean | null;
    };
    HostRole: {
      address: string;
      datanode: string | null;
      downSince: components["schemas"]["Time"] | null;
      isOutsideGroup: boolean;
      isUp: boolean;
      operation: string | null;
      service: string;
    };
    HostTotals: {
      down: number;
      total: number;
      up: number;
    };
    IdentityKind: "user" | "group";
    IdentityPolicy: {
      attachments: number;
      created: components["schemas"]["Time"];
      document: string;
      modified: components["schemas"]["Time"];
      name: string;
      warnings?: string[];
    };
    IdentityPolicyChange: {
      document: string;
    };
    KeptSnapshot: {
      base: string | null;
      name: string;
    };
    LifecycleRule: {
      abortUploadsAfterDays?: number | null;
      enabled: boolean;
      expireAfterDays?: number | null;
      expireOn?: components["schemas"]["Time"] | null;
      id: string;
      largerThan?: number | null;
      noncurrentDays?: number | null;
      noncurrentVersionsKept?: number | null;
      prefix: string;
      removeDeleteMarkers?: boolean | null;
      smallerThan?: number | null;
      tags: components["schemas"]["LifecycleTag"][];
      transitions?: components["schemas"]["LifecycleTransition"][] | null;
    };
    LifecycleRules: {
      items: components["schemas"]["LifecycleRule"][];
    };
    LifecycleTag: {
      key: string;
      value: string;
    };
    LifecycleTransition: {
      afterDays: number;
      noncurrent: boolean;
      on?: components["schemas"]["Time"] | null;
      replication: string;
      storageClass: string;
      versionsKept: number;
    };
    Login: {
      csrfToken: string;
      session: components["schemas"]["Session"];
    };
    LoginOptions: {
      oidc: boolean;
      password: boolean;
      version: string;
    };
    LoginRequest: {
      accessKey: string;
      secretKey: string;
      sessionToken?: string | null;
    };
    ManagerDiskSpace: {
      available: number;
      total: number;
    };
    ManagerGroup: {
      error?: string | null;
      members: components["schemas"]["ManagerMember"][];
      problems: string[];
      term: number;
    };
    ManagerGroupStatus: {
      hasQuorum: boolean;
      members: components["schemas"]["ManagerMemberStatus"][];
    };
    ManagerMember: {
      address?: string | null;
      clockAheadMs?: number | null;
      entriesBehind?: number | null;
      health: string;
      id: string;
      role: string;
      version?: string | null;
    };
    ManagerMemberStatus: {
      address: string;
      disk: components["schemas"]["ManagerDiskSpace"] | null;
      health: string;
      role: string;
      version: string | null;
    };
    Managers: {
      om: components["schemas"]["ManagerGroup"];
      scm: components["schemas"]["ManagerGroup"];
    };
    NewAccessKey: {
      accessKey: string;
      secretKey: string;
      user: string;
    };
    NewBucket: {
      layout?: components["schemas"]["BucketLayout"] | null;
      name: string;
      objectLock?: boolean | null;
      owner?: string | null;
      replication?: string | null;
    };
    NewIdentityPolicy: {
      document: string;
      name: string;
    };
    NewSchedule: {
      tiers: components["schemas"]["ScheduleTier"][];
    };
    NewShareLink: {
      expiresInSeconds: number;
      key: string;
      versionId?: string | null;
    };
    NewTenant: {
      name: string;
      useExistingVolume?: boolean | null;
    };
    NewTenantUser: {
      user: string;
    };
    NewUpload: {
      contentType?: string | null;
      key: string;
    };
    NewUser: {
      name: string;
    };
    NewVolume: {
      name: string;
      owner?: string | null;
      quotaBuckets?: number | null;
      quotaBytes?: number | null;
    };
    NodeStateChange: {
      force?: boolean | null;
      maintenanceSeconds?: number | null;
      state: components["schemas"]["RequestedNodeState"];
    };
    ObjectData: string;
    ObjectDetails: {
      checksum?: string | null;
      encryption?: components["schemas"]["ObjectEncryption"] | null;
      etag: string;
      hasLegalHold: boolean;
      headers: {
        [key: string]: string;
      };
      key: string;
      kmsKey?: string | null;
      metadata: {
        [key: string]: string;
      };
      modified: components["schemas"]["Time"];
      owner: string;
      preview?: components["schemas"]["ObjectPreview"] | null;
      replication: string;
      retention?: components["schemas"]["ObjectRetention"] | null;
      size: number;
      tags: {
        [key: string]: string;
      };
      versionId?: string | null;
      withheld: string[];
    };
    ObjectEncryption: "sse-s3" | "sse-kms" | "sse-c";
    ObjectEntry: {
      isAddressable: boolean;
      isLatest: boolean;
      key: string;
      kind: components["schemas"]["ObjectKind"];
      modified?: components["schemas"]["Time"] | null;
      size?: number | null;
      versionId?: string | null;
    };
    ObjectKeys: {
      keys: string[];
    };
    ObjectKind: "folder" | "object" | "deleteMarker";
    ObjectPreview: "image" | "text" | "partialText";
    ObjectRetention: {
      mode: string;
      until: components["schemas"]["Time"];
    };
    ObjectVersion: {
      key: string;
      versionId: string;
    };
    ObjectWritten: {
      etag: string;
      versionId?: string | null;
    };
    OidcFinish: {
      code: string;
      flow: string;
      state: string;
    };
    OidcStart: {
      flow: string;
      url: string;
    };
    Page_Bucket: {
      items: {
        created: components["schemas"]["Time"];
        hasObjectLock: boolean;
        isReachableOverS3: boolean;
        keyCount: number;
        layout: components["schemas"]["BucketLayout"];
        link?: components["schemas"]["BucketLink"] | null;
        name: string;
        owner: string;
        quotaBytes: number;
        quotaNames: number;
        replicatedBytes: number;
        replication: string;
        usedBytes: number;
        versioning: components["schemas"]["BucketVersioning"];
        volume: string;
        warnings?: string[] | null;
      }[];
      next: string | null;
    };
    Page_Container: {
      items: {
        blocks: number;
        id: string;
        opened: components["schemas"]["Time"];
        packedInto?: string | null;
        replicas: components["schemas"]["ContainerReplica"][];
        replication: string;
        state: string;
        used: number;
      }[];
      next: string | null;
    };
    Page_Datanode: {
      items: {
        address: string;
        available: number;
        capacity: number;
        containers: number;
        corruptBlocks: number;
        disks: number;
        failedDisks: number;
        health: string;
        host: string;
        id: string;
        lastHeartbeatAgeMs: number;
        machine?: string | null;
        maintenanceEnd?: components["schemas"]["Time"] | null;
        progress?: components["schemas"]["DrainProgress"] | null;
        rack: string;
        state: string;
        used: number;
        version: string;
      }[];
      next: string | null;
    };
    Page_Host: {
      items: {
        available: number;
        capacity: number;
        certificates: string[];
        disks: components["schemas"]["DatanodeDisk"][];
        name: string;
        rack: string | null;
        restarting: string[];
        roles: components["schemas"]["HostRole"][];
        state: string;
        unusedDisks: string[];
      }[];
      next: string | null;
    };
    Page_IdentityPolicy: {
      items: {
        attachments: number;
        created: components["schemas"]["Time"];
        document: string;
        modified: components["schemas"]["Time"];
        name: string;
        warnings?: string[];
      }[];
      next: string | null;
    };
    Page_ObjectEntry: {
      items: {
        isAddressable: boolean;
        isLatest: boolean;
        key: string;
        kind: components["schemas"]["ObjectKind"];
        modified?: components["schemas"]["Time"] | null;
        size?: number | null;
        versionId?: string | null;
      }[];
      next: string | null;
    };
    Page_PolicyAttachment: {
      items: {
        kind: components["schemas"]["IdentityKind"];
        name: string;
      }[];
      next: string | null;
    };
    Page_Restore: {
      items: {
        done: components["schemas"]["RestoreCounts"];
        ended?: components["schemas"]["Time"] | null;
        error?: string | null;
        expires?: components["schemas"]["Time"] | null;
        id: string;
        paths: components["schemas"]["RestorePath"][];
        planned: components["schemas"]["RestoreCounts"];
        skipped: number;
        source: components["schemas"]["RestoreSource"];
        started: components["schemas"]["Time"];
        state: components["schemas"]["RestoreState"];
        undoSnapshot?: string | null;
        user: string;
      }[];
      next: string | null;
    };
    Page_RestoreChange: {
      items: {
        action: components["schemas"]["RestoreAction"];
        cause?: string | null;
        from?: string | null;
        path: string;
        size: number;
      }[];
      next: string | null;
    };
    Page_Snapshot: {
      items: {
        created: components["schemas"]["Time"];
        freedBytes?: number | null;
        freesMore: boolean;
        isProtected: boolean;
        name: string;
        origin: components["schemas"]["SnapshotOrigin"];
      }[];
      next: string | null;
    };
    Page_SnapshotChange: {
      items: {
        kind: components["schemas"]["SnapshotChangeKind"];
        newPath?: string | null;
        path: string;
      }[];
      next: string | null;
    };
    Page_StatusEvent: {
      items: {
        id: string;
        kind: string;
        message: string;
        severity: components["schemas"]["StatusSeverity"];
        time: components["schemas"]["Time"];
      }[];
      next: string | null;
    };
    Page_Tenant: {
      items: {
        buckets: number;
        created: components["schemas"]["Time"];
        name: string;
        quota?: number | null;
        used: number;
      }[];
      next: string | null;
    };
    Page_TenantUser: {
      items: {
        accessId: string;
        role: components["schemas"]["RoleInTenant"];
        user: string;
      }[];
      next: string | null;
    };
    Page_User: {
      items: {
        accessKeys: components["schemas"]["UserAccessKey"][];
        externalGroups: string[];
        groups: string[];
        inheritance: string[];
        isAdmin: boolean;
        isFederated: boolean;
        isSuspended: boolean;
        name: string;
        policies: string[];
        tenant?: string | null;
        tenantRole?: components["schemas"]["RoleInTenant"] | null;
      }[];
      next: string | null;
    };
    Page_UserGroupSummary: {
      items: {
        memberCount: number;
        name: string;
        policies: string[];
      }[];
      next: string | null;
    };
    Page_Volume: {
      items: {
        details?: components["schemas"]["VolumeDetails"] | null;
        isTenant: boolean;
        name: string;
      }[];
      next: string | null;
    };
    PasswordRequest: {
      password: string;
      user: string;
    };
    PolicyAttachment: {
      kind: components["schemas"]["IdentityKind"];
      name: string;
    };
    PublicAccessBlock: {
      blockPublicAcls: boolean;
      blockPublicPolicy: boolean;
      ignorePublicAcls: boolean;
      restrictPublicBuckets: boolean;
    };
    RepairState: "RUNNING" | "WAITING" | "BLOCKED" | "STOPPED";
    RepairStatus: {
      bytesAtPeak: number;
      bytesLeft: number;
      containersAtPeak: number;
      containersLeft: number;
      copying: number;
      secondsLeft: number | null;
      since: components["schemas"]["Time"];
      state: components["schemas"]["RepairState"];
      summary: string;
    };
    RequestSeries: {
      datanode: components["schemas"]["ServiceSeries"];
      fs: components["schemas"]["ServiceSeries"];
      om: components["schemas"]["ServiceSeries"];
      s3: components["schemas"]["ServiceSeries"];
      time: number[];
    };
    RequestedNodeState: "IN_SERVICE" | "DECOMMISSIONING" | "ENTERING_MAINTENANCE";
    Restore: {
      done: components["schemas"]["RestoreCounts"];
      ended?: components["schemas"]["Time"] | null;
      error?: string | null;
      expires?: components["schemas"]["Time"] | null;
      id: string;
      paths: components["schemas"]["RestorePath"][];
      planned: components["schemas"]["RestoreCounts"];
      skipped: number;
      source: components["schemas"]["RestoreSource"];
      started: components["schemas"]["Time"];
      state: components["schemas"]["RestoreState"];
      undoSnapshot?: string | null;
      user: string;
    };
    RestoreAction: "create" | "replace" | "update" | "rename" | "delete";
    RestoreBucket: {
      bucket: string;
      volume: string;
    };
    RestoreChange: {
      action: components["schemas"]["RestoreAction"];
      cause?: string | null;
      from?: string | null;
      path: string;
      size: number;
    };
    RestoreCounts: {
      bytes: number;
      created: number;
      deleted: number;
      renamed: number;
      replaced: number;
      total: number;
      updated: number;
    };
    RestorePath: {
      isPrefix?: boolean;
      keepNew?: boolean;
      overwrite?: boolean;
      path: string;
      to?: string | null;
    };
    RestorePlan: {
      confirmation?: string | null;
      counts: components["schemas"]["RestoreCounts"];
      items: components["schemas"]["RestoreChange"][];
      next: string | null;
      refusal?: string | null;
      source: components["schemas"]["RestoreSource"];
    };
    RestoreRequest: {
      asOf?: components["schemas"]["Time"] | null;
      confirmation?: string | null;
      paths?: components["schemas"]["RestorePath"][];
      snapshot?: string | null;
      sourceBucket?: components["schemas"]["RestoreBucket"] | null;
      undo?: string | null;
    };
    RestoreSource: {
      bucket?: components["schemas"]["RestoreBucket"] | null;
      historyGap?: string | null;
      mayLackQuotas: boolean;
      moment: components["schemas"]["Time"];
      snapshot?: string | null;
      snapshotCreated?: components["schemas"]["Time"] | null;
      undone?: string | null;
      versionsAsOf?: components["schemas"]["Time"] | null;
    };
    RestoreState: "checking" | "running" | "done" | "incomplete" | "failed" | "cancelled";
    RoleInTenant: "USER" | "ADMIN" | "DELEGATED_ADMIN";
    Schedule: {
      isProtected: boolean;
      tiers: components["schemas"]["ScheduleTier"][];
    };
    ScheduleTier: {
      intervalSeconds: number;
      keep: number;
    };
    Schedules: {
      effective?: components["schemas"]["Schedule"] | null;
      isExempt: boolean;
      missed?: string | null;
      nextDue?: components["schemas"]["Time"] | null;
      own?: components["schemas"]["Schedule"] | null;
      volumeDefault?: components["schemas"]["Schedule"] | null;
    };
    ServiceSeries: {
      bytesInPerSecond: (number | null)[];
      bytesOutPerSecond: (number | null)[];
      errorsPerSecond: (number | null)[];
      p50Seconds: (number | null)[];
      p99Seconds: (number | null)[];
      requestsPerSecond: (number | null)[];
    };
    Session: {
      accessKey: string;
      expires: components["schemas"]["Time"] | null;
      groups: string[];
      isAdmin: boolean;
      isTemporary: boolean;
      isTenantAdmin: boolean;
      s3Volume: string;
      user: string;
      version: string;
    };
    ShareLink: {
      expires: components["schemas"]["Time"];
      isLocal: boolean;
      isShortened: boolean;
      url: string;
    };
    SiteStatus: {
      bucket: string;
      completeAt: string | null;
      destination: string | null;
      differingSettings: string[];
      error: string | null;
      failedKeys: number;
      intervalSeconds: number;
      keptKeys: number;
      keptSnapshots: components["schemas"]["KeptSnapshot"][];
      lagSeconds: number;
      mirroredAt: string | null;
      pendingKeys: number;
      role: string;
      source: string | null;
      state: string;
    };
    SmallFileDirectory: {
      bucket: string;
      includesSubdirectories: boolean;
      isExactName: boolean;
      prefix: string;
      smallFiles: number;
      volume: string;
    };
    SmallFiles: {
      gaps: components["schemas"]["UsageGaps"];
      items: components["schemas"]["SmallFileDirectory"][];
      smallFileLimit: number;
    };
    Snapshot: {
      created: components["schemas"]["Time"];
      freedBytes?: number | null;
      freesMore: boolean;
      isProtected: boolean;
      name: string;
      origin: components["schemas"]["SnapshotOrigin"];
    };
    SnapshotChange: {
      kind: components["schemas"]["SnapshotChangeKind"];
      newPath?: string | null;
      path: string;
    };
    SnapshotChangeKind: "deleted" | "renamed" | "created" | "modified";
    SnapshotName: {
      name: string;
    };
    SnapshotOrigin: "manual" | "schedule" | "restore";
    SpaceStatus: {
      live: number;
      other: number;
      pins: number;
      reclaimable: number;
      saved: number;
      snapshots: number;
      uploads: number;
      versions: number;
    };
    SpreadStatus: {
      bytesAtPeak: number;
      bytesLeft: number;
      containersLeft: number;
    };
    StartedUpload: {
      uploadId: string;
    };
    StatusEvent: {
      id: string;
      kind: string;
      message: string;
      severity: components["schemas"]["StatusSeverity"];
      time: components["schemas"]["Time"];
    };
    StatusLevel: "OK" | "WARNING" | "CRITICAL" | "UNKNOWN";
    StatusProblem: {
      causedBy: string | null;
      code: string;
      command: string;
      message: string;
      needsAction: boolean;
      severity: components["schemas"]["StatusSeverity"];
    };
    StatusSeverity: "INFO" | "WARNING" | "UNKNOWN" | "CRITICAL";
    StopReason: {
      reason: string;
      text: string;
    };
    StopVerdict: {
      okToStop: boolean;
      reasons: components["schemas"]["StopReason"][];
    };
    StoredBackup: {
      bytes: number | null;
      created: components["schemas"]["Time"];
      expires: components["schemas"]["Time"] | null;
      id: string;
      state: string;
      warnings: string[];
    };
    Survival: {
      count: number | null;
      data: components["schemas"]["FailureDomain"] | null;
      metadata: components["schemas"]["FailureDomain"] | null;
      overall: components["schemas"]["FailureDomain"] | null;
      summary: string;
    };
    Tenant: {
      buckets: number;
      created: components["schemas"]["Time"];
      name: string;
      quota?: number | null;
      used: number;
    };
    TenantRoleChange: {
      role: components["schemas"]["RoleInTenant"];
    };
    TenantUser: {
      accessId: string;
      role: components["schemas"]["RoleInTenant"];
      user: string;
    };
    TestedAction: "GetObject" | "PutObject" | "DeleteObject" | "GetObjectAcl" | "GetObjectTagging" | "PutObjectTagging" | "DeleteObjectTagging" | "ListBucket" | "ListBucketVersions" | "ListBucketMultipartUploads" | "ListAllMyBuckets" | "CreateBucket" | "DeleteBucket" | "GetBucketAcl" | "GetBucketPolicy" | "PutBucketPolicy" | "DeleteBucketPolicy" | "GetLifecycleConfiguration" | "PutLifecycleConfiguration" | "PutBucketVersioning";
    Time: string;
    UploadCompletion: {
      overwrite?: boolean | null;
      parts: components["schemas"]["UploadedPart"][];
    };
    UploadedPart: {
      etag: string;
      number: number;
    };
    UsableSpace: {
      available: number;
      replication: string;
      total: number;
    };
    Usage: {
      children: components["schemas"]["UsageChild"][];
      gaps: components["schemas"]["UsageGaps"];
      hasMoreChildren: boolean;
      histogram: components["schemas"]["UsageSizeClass"][];
      rest: components["schemas"]["UsageTotals"];
      retainedBytes: number;
      smallFileLimit: number;
      totals: components["schemas"]["UsageTotals"];
    };
    UsageChild: {
      isExactName: boolean;
      name: string;
      totals: components["schemas"]["UsageTotals"];
    };
    UsageGaps: {
      isPartial: boolean;
      isRankingApproximate: boolean;
      isTooDeep: boolean;
      pendingKeys: number;
    };
    UsageSizeClass: {
      keys: number;
      minBytes: number;
    };
    UsageTotals: {
      bytes: number;
      keys: number;
      replicatedBytes: number;
    };
    User: {
      accessKeys: components["schemas"]["UserAccessKey"][];
      externalGroups: string[];
      groups: string[];
      inheritance: string[];
      isAdmin: boolean;
      isFederated: boolean;
      isSuspended: boolean;
      name: string;
      policies: string[];
      tenant?: string | null;
      tenantRole?: components["schemas"]["RoleInTenant"] | null;
    };
    UserAccessKey: {
      accessKey: string;
      created: components["schemas"]["Time"];
      expires: components["schemas"]["Time"] | null;
      isExpired: boolean;
      isInUse: boolean;
      isRoot: boolean;
      lastUsed: components["schemas"]["Time"] | null;
    };
    UserGroup: {
      members: string[];
      name: string;
      policies: string[];
    };
    UserGroupSummary: {
      memberCount: number;
      name: string;
      policies: string[];
    };
    UserState: {
      isSuspended: boolean;
    };
    Volume: {
      details?: components["schemas"]["VolumeDetails"] | null;
      isTenant: boolean;
      name: string;
    };
    VolumeChange: {
      owner?: string | null;
      quotaBuckets?: number | null;
      quotaBytes?: number | null;
    };
    VolumeDetails: {
      bucketCount: number;
      created: components["schemas"]["Time"];
      owner: string;
      quotaBuckets: number;
      quotaBytes: number;
      replicatedBytes: number;
    };
  };
  responses: never;
  parameters: never;
  requestBodies: never;
  headers: never;
  pathItems: never;
}
export type $defs = Record<string, never>;
export interface operations {
  create_access_key: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["AccessKeyOwner"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["NewAccessKey"];
        };
      };
    };
  };
  delete_access_key: {
    parameters: {
      query: {
        user: string;
        accessKey: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  update_access_key: {
    parameters: {
      query: {
        user: string;
        accessKey: string;
      };
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["AccessKeyExpiry"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  test_access: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["AccessTest"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["AccessVerdict"];
        };
      };
    };
  };
  get_backups: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Backups"];
        };
      };
    };
  };
  get_balancer: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Balancer"];
        };
      };
    };
  };
  set_balancer: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["BalancerChange"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Balancer"];
        };
      };
    };
  };
  plan_balancer: {
    parameters: {
      query?: {
        threshold?: number;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Balancer"];
        };
      };
    };
  };
  list_all_buckets: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Bucket"];
        };
      };
    };
  };
  get_container_report: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ContainerReport"];
        };
      };
    };
  };
  list_containers: {
    parameters: {
      query?: {
        state?: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Container"];
        };
      };
    };
  };
  get_container: {
    parameters: {
      query?: never;
      path: {
        id: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Container"];
        };
      };
    };
  };
  list_container_keys: {
    parameters: {
      query?: {
        after?: string;
      };
      path: {
        id: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ContainerKeyPage"];
        };
      };
    };
  };
  list_cluster_events: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_StatusEvent"];
        };
      };
    };
  };
  get_group: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["UserGroup"];
        };
      };
    };
  };
  delete_group: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  add_group_member: {
    parameters: {
      query: {
        group: string;
        user: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  remove_group_member: {
    parameters: {
      query: {
        group: string;
        user: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  resume_group: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  list_groups: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_UserGroupSummary"];
        };
      };
    };
  };
  list_hosts: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Host"];
        };
      };
    };
  };
  get_host: {
    parameters: {
      query?: never;
      path: {
        name: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Host"];
        };
      };
    };
  };
  check_host_drain: {
    parameters: {
      query?: never;
      path: {
        name: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["DrainVerdict"];
        };
      };
    };
  };
  set_host_drain: {
    parameters: {
      query?: never;
      path: {
        name: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["HostDrain"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Host"];
        };
      };
    };
  };
  get_managers: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Managers"];
        };
      };
    };
  };
  list_datanodes: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Datanode"];
        };
      };
    };
  };
  get_datanode: {
    parameters: {
      query?: never;
      path: {
        id: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Datanode"];
        };
      };
    };
  };
  list_datanode_disks: {
    parameters: {
      query?: never;
      path: {
        id: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["DatanodeDisks"];
        };
      };
    };
  };
  check_datanode_drain: {
    parameters: {
      query?: never;
      path: {
        id: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["DrainVerdict"];
        };
      };
    };
  };
  set_datanode_state: {
    parameters: {
      query?: never;
      path: {
        id: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NodeStateChange"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Datanode"];
        };
      };
    };
  };
  check_datanode_stop: {
    parameters: {
      query?: {
        host?: boolean;
      };
      path: {
        id: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["StopVerdict"];
        };
      };
    };
  };
  list_identity_policies: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_IdentityPolicy"];
        };
      };
    };
  };
  create_identity_policy: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewIdentityPolicy"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["IdentityPolicy"];
        };
      };
    };
  };
  get_identity_policy: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["IdentityPolicy"];
        };
      };
    };
  };
  update_identity_policy: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["IdentityPolicyChange"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["IdentityPolicy"];
        };
      };
    };
  };
  delete_identity_policy: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  list_policy_attachments: {
    parameters: {
      query: {
        name: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_PolicyAttachment"];
        };
      };
    };
  };
  attach_policy: {
    parameters: {
      query: {
        policy: string;
        kind: "user" | "group";
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  detach_policy: {
    parameters: {
      query: {
        policy: string;
        kind: "user" | "group";
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  get_request_series: {
    parameters: {
      query?: {
        seconds?: number;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["RequestSeries"];
        };
      };
    };
  };
  get_capacity_series: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["CapacitySeries"];
        };
      };
    };
  };
  get_session: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Session"];
        };
      };
    };
  };
  log_in: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["LoginRequest"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Login"];
        };
      };
    };
  };
  log_out: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  finish_oidc_login: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["OidcFinish"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Login"];
        };
      };
    };
  };
  start_oidc_login: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["OidcStart"];
        };
      };
    };
  };
  get_login_options: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["LoginOptions"];
        };
      };
    };
  };
  log_in_with_password: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["PasswordRequest"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Login"];
        };
      };
    };
  };
  get_cluster_status: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ClusterStatus"];
        };
      };
    };
  };
  list_tasks: {
    parameters: {
      query?: {
        host?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["BackgroundTasks"];
        };
      };
    };
  };
  list_tenants: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Tenant"];
        };
      };
    };
  };
  create_tenant: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewTenant"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Tenant"];
        };
      };
    };
  };
  delete_tenant: {
    parameters: {
      query?: never;
      path: {
        tenant: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  list_tenant_users: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path: {
        tenant: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_TenantUser"];
        };
      };
    };
  };
  set_tenant_role: {
    parameters: {
      query: {
        user: string;
      };
      path: {
        tenant: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["TenantRoleChange"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  add_tenant_user: {
    parameters: {
      query?: never;
      path: {
        tenant: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewTenantUser"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["NewAccessKey"];
        };
      };
    };
  };
  remove_tenant_user: {
    parameters: {
      query: {
        user: string;
      };
      path: {
        tenant: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  get_usage: {
    parameters: {
      query?: {
        volume?: string;
        bucket?: string;
        limit?: number;
        prefix?: string;
        by?: "bytes" | "keys";
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Usage"];
        };
      };
    };
  };
  get_small_files: {
    parameters: {
      query?: {
        volume?: string;
        bucket?: string;
        limit?: number;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["SmallFiles"];
        };
      };
    };
  };
  get_user: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["User"];
        };
      };
    };
  };
  delete_user: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  update_user: {
    parameters: {
      query: {
        name: string;
      };
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["UserState"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  list_users: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_User"];
        };
      };
    };
  };
  create_user: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewUser"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["NewAccessKey"];
        };
      };
    };
  };
  list_volumes: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path?: never;
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Volume"];
        };
      };
    };
  };
  create_volume: {
    parameters: {
      query?: never;
      path?: never;
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewVolume"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Volume"];
        };
      };
    };
  };
  delete_volume: {
    parameters: {
      query?: never;
      path: {
        volume: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  update_volume: {
    parameters: {
      query?: never;
      path: {
        volume: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["VolumeChange"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Volume"];
        };
      };
    };
  };
  list_buckets: {
    parameters: {
      query?: {
        prefix?: string;
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Bucket"];
        };
      };
    };
  };
  create_bucket: {
    parameters: {
      query?: never;
      path: {
        volume: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewBucket"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Bucket"];
        };
      };
    };
  };
  get_bucket: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Bucket"];
        };
      };
    };
  };
  delete_bucket: {
    parameters: {
      query?: {
        withAutomaticSnapshots?: boolean;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  update_bucket: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["BucketChange"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Bucket"];
        };
      };
    };
  };
  get_bucket_encryption: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["BucketEncryption"];
        };
      };
    };
  };
  set_bucket_encryption: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["BucketEncryption"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  list_lifecycle_rules: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["LifecycleRules"];
        };
      };
    };
  };
  replace_lifecycle_rule: {
    parameters: {
      query: {
        id: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["LifecycleRule"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  add_lifecycle_rule: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["LifecycleRule"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  delete_lifecycle_rule: {
    parameters: {
      query: {
        id: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  get_object: {
    parameters: {
      query: {
        key: string;
        versionId?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ObjectDetails"];
        };
      };
    };
  };
  download_object: {
    parameters: {
      query: {
        key: string;
        versionId?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/octet-stream": components["schemas"]["ObjectData"];
        };
      };
      206: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/octet-stream": components["schemas"]["ObjectData"];
        };
      };
    };
  };
  preview_object: {
    parameters: {
      query: {
        key: string;
        versionId?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "image/*": components["schemas"]["ObjectData"];
          "text/plain": string;
        };
      };
    };
  };
  restore_object_version: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["ObjectVersion"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ObjectWritten"];
        };
      };
    };
  };
  share_object: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewShareLink"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ShareLink"];
        };
      };
    };
  };
  upload_object: {
    parameters: {
      query: {
        key: string;
        contentType?: string;
        overwrite?: boolean;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/octet-stream": components["schemas"]["ObjectData"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ObjectWritten"];
        };
      };
    };
  };
  list_objects: {
    parameters: {
      query?: {
        prefix?: string;
        recursive?: boolean;
        versions?: boolean;
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_ObjectEntry"];
        };
      };
    };
  };
  delete_objects: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["DeleteTargets"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["DeleteResult"];
        };
      };
    };
  };
  delete_folder: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["DeleteFolder"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["DeleteResult"];
        };
      };
    };
  };
  find_objects: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["ObjectKeys"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ObjectKeys"];
        };
      };
    };
  };
  get_bucket_policy: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["BucketPolicy"];
        };
      };
    };
  };
  set_bucket_policy: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["BucketPolicy"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  delete_bucket_policy: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  get_public_access_block: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["PublicAccessBlock"];
        };
      };
    };
  };
  set_public_access_block: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["PublicAccessBlock"];
      };
    };
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  set_bucket_replication: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["BucketReplication"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Bucket"];
        };
      };
    };
  };
  list_restores: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Restore"];
        };
      };
    };
  };
  start_restore: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["RestoreRequest"];
      };
    };
    responses: {
      202: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Restore"];
        };
      };
    };
  };
  plan_restore: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["RestoreRequest"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["RestorePlan"];
        };
      };
    };
  };
  get_restore: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
        restore: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Restore"];
        };
      };
    };
  };
  cancel_restore: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
        restore: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Restore"];
        };
      };
    };
  };
  list_skipped_changes: {
    parameters: {
      query?: {
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
        bucket: string;
        restore: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_RestoreChange"];
        };
      };
    };
  };
  get_bucket_schedule: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
  set_bucket_schedule: {
    parameters: {
      query?: {
        force?: boolean;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewSchedule"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
  delete_bucket_schedule: {
    parameters: {
      query?: {
        force?: boolean;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
  exempt_bucket: {
    parameters: {
      query?: {
        force?: boolean;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
  list_snapshots: {
    parameters: {
      query?: {
        order?: "name" | "newest";
        withFreedBytes?: boolean;
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_Snapshot"];
        };
      };
    };
  };
  create_snapshot: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["SnapshotName"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Snapshot"];
        };
      };
    };
  };
  delete_snapshot: {
    parameters: {
      query: {
        name: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  diff_snapshots: {
    parameters: {
      query: {
        from: string;
        to?: string;
        limit?: number;
        after?: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Page_SnapshotChange"];
        };
      };
    };
  };
  start_upload: {
    parameters: {
      query?: never;
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewUpload"];
      };
    };
    responses: {
      201: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["StartedUpload"];
        };
      };
    };
  };
  abort_upload: {
    parameters: {
      query: {
        key: string;
        uploadId: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody?: never;
    responses: {
      204: {
        headers: {
          [name: string]: unknown;
        };
        content?: never;
      };
    };
  };
  complete_upload: {
    parameters: {
      query: {
        key: string;
        uploadId: string;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["UploadCompletion"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["ObjectWritten"];
        };
      };
    };
  };
  upload_part: {
    parameters: {
      query: {
        key: string;
        uploadId: string;
        number: number;
      };
      path: {
        volume: string;
        bucket: string;
      };
    };
    requestBody: {
      content: {
        "application/octet-stream": components["schemas"]["ObjectData"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["UploadedPart"];
        };
      };
    };
  };
  get_volume_schedule: {
    parameters: {
      query?: never;
      path: {
        volume: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
  set_volume_schedule: {
    parameters: {
      query?: {
        force?: boolean;
      };
      path: {
        volume: string;
      };
    };
    requestBody: {
      content: {
        "application/json": components["schemas"]["NewSchedule"];
      };
    };
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
  delete_volume_schedule: {
    parameters: {
      query?: {
        force?: boolean;
      };
      path: {
        volume: string;
      };
    };
    requestBody?: never;
    responses: {
      200: {
        headers: {
          [name: string]: unknown;
        };
        content: {
          "application/json": components["schemas"]["Schedules"];
        };
      };
    };
  };
}

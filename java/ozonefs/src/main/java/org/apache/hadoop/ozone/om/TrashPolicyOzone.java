package org.apache.hadoop.ozone.om;

import org.apache.hadoop.fs.ozone.OzoneTrashPolicy;

/** Provides {@link OzoneTrashPolicy} under the name that sites with older releases of Apache Ozone configure. */
public class TrashPolicyOzone extends OzoneTrashPolicy {}

// Package crds has the definitions of other projects' kinds that Causeway serves,
// builds the schemas of Cilium's, and decides which to apply or delete.
package crds

import (
	"bytes"
	_ "embed"

	"sigs.k8s.io/mcs-api/config/crd"

	"causeway/k8s/relay"
)

// CiliumTemplate has the CRDs of Cilium's kinds, with placeholders for the schemas.
//
//go:embed cilium.yaml
var CiliumTemplate []byte

// All returns the CRDs as YAML documents: the upstream MCS-API ServiceExport
// and ServiceImport, Cilium's policy and Envoy kinds, and the resources that relay
// agent connections through the API server.
func All() []byte {
	return bytes.Join([][]byte{
		crd.ServiceExportCRD, crd.ServiceImportCRD, relay.Definitions, Cilium(),
	}, []byte("\n---\n"))
}

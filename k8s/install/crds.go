package install

import (
	"bytes"
	_ "embed"

	"sigs.k8s.io/mcs-api/config/crd"

	"causeway/k8s/relay"
)

//go:embed cilium.yaml
var ciliumDefinitions []byte

// CRDs returns the CRDs as YAML documents: the upstream MCS-API ServiceExport
// and ServiceImport, Cilium's policy and Envoy kinds, and the resources that relay
// agent connections through the API server.
func CRDs() []byte {
	return bytes.Join([][]byte{
		crd.ServiceExportCRD, crd.ServiceImportCRD, relay.Definitions, withCiliumSchemas(ciliumDefinitions),
	}, []byte("\n---\n"))
}

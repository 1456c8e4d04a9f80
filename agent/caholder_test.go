package agent

import (
	"slices"
	"testing"

	gatewayobjects "causeway/agent/internal/gateway/objects"
	"causeway/agent/internal/inspectkeys"
	"causeway/agent/internal/policies"
	"causeway/clustermesh/ca/caholder"
)

// Package caholder cannot import these constants.
func TestBackupsCoverDeclaredObjects(t *testing.T) {
	for _, prefix := range []string{policies.DeclaredPrefix, gatewayobjects.Prefix, inspectkeys.Prefix} {
		if !slices.Contains(caholder.BackupPrefixes("east"), prefix) {
			t.Errorf("backups lack %s", prefix)
		}
	}
}

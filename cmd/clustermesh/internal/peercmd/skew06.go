package peercmd

import (
	"context"
	"strings"

	"causeway/internal/scope"
	"causeway/observe/api"
)

// limitImportAt06 completes a change of the export alone, after which an agent of 0.6.0
// still imports everything.
func limitImportAt06(ctx context.Context, c *api.Client, peer string, now api.ChangedScope) (api.ChangedScope, error) {
	if now.Export.All() || !now.Import.All() {
		return now, nil
	}

	var err error
	now.Scope, err = c.SetScope(ctx, peer, api.SetScopeRequest{Scope: scope.Scope{Import: now.Export}, KeepExport: true})
	return now, err
}

// rejectedBundleOf06 returns the entry of api.WorkloadIdentity.RejectedBundles that an agent
// of 0.6.0 has only among its problems.
func rejectedBundleOf06(problems []string, peer string) string {
	for _, message := range problems {
		if strings.HasPrefix(message, "the trust bundle of cluster "+peer+" is rejected: ") {
			return message
		}
	}
	return ""
}

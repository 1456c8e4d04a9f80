package uninstall

import (
	"context"
	"fmt"
	"strings"

	"causeway/clustermesh/peering/peerstore"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// WarnOfPeers reports the peers that an uninstall leaves connected. It reads the controller's
// list of them, which needs no agent and outlives a Helm release.
func (u Uninstaller) WarnOfPeers(ctx context.Context, o *options.Options, report func(progress.Step)) {
	list, err := etcdstore.Keeper(u.api, o.Namespace).LoadPeers(ctx)
	if err != nil {
		report(progress.Step{Object: "peers may still be connected", Did: progress.Warning, Text: err.Error()})
		return
	}

	peers := peerstore.ListedPeers(list)
	if len(peers) == 0 {
		return
	}
	report(progress.Step{
		Object: "peers are still connected: " + strings.Join(peers, ", "), Did: progress.Warning,
		Text: fmt.Sprintf("they will report %[1]s as down: unless you install it again with its data, "+
			"delete their Peerings for it, or run clustermesh disconnect %[1]s in each", o.ClusterName),
	})
}

package install

import (
	"context"
	"fmt"
	"slices"

	"causeway/internal/helmvalues"
)

const masqueradeWarning = "unless the values set --masquerade-peers to false, peers' pods are external clients " +
	"at this cluster's node ports and host ports. There, policy rules that select those pods stop matching, " +
	"deny rules too"

// upgradeWarnings names what behaves differently once this version runs with o.
func (c *apiClient) upgradeWarnings(ctx context.Context, has *Options, o Options) []string {
	warnings := slices.Concat(c.sharingWarnings(ctx, has), c.failoverWarnings(ctx, has), c.unknownFieldWarnings(ctx, has, o))

	// With the CLI, only the flag turns it on.
	if has != nil && o.Release != "" && o.MasqueradePeers && !has.MasqueradePeers {
		warnings = append(warnings, masqueradeWarning)
	}
	return warnings
}

// PreviewRelease returns the warnings of upgrading a namespace's Helm release to this
// version's chart, with its values and the new defaults. It changes nothing.
func (c *Cluster) PreviewRelease(ctx context.Context, namespace string) (release string, warnings []string, err error) {
	has, _, err := c.api.released(ctx, Options{Namespace: namespace, Release: c.api.helmRelease(ctx, namespace)})
	if err != nil {
		return "", nil, err
	} else if has == nil {
		return "", nil, fmt.Errorf("%w in the namespace %s of %s", ErrNotInstalled, namespace, c.api.Host)
	}

	// The record cannot tell an explicit false from an older chart's default, so the warning is conditional.
	wanted := *has
	wanted.MasqueradePeers = true
	for _, warning := range c.api.upgradeWarnings(ctx, has, wanted) {
		warnings = append(warnings, helmvalues.Reword(warning))
	}
	return has.Release, warnings, nil
}

// Package nodenet describes the node's network for a support bundle, including what other
// software has set up. It changes nothing.
package nodenet

import (
	"context"
	"errors"
	"os/exec"

	"causeway/tunnel/host"
)

// Describer collects the files.
type Describer struct {
	// CNIConfDir is empty on a node without a CNI configuration.
	CNIConfDir string
}

// Describe calls add with each file, or with the reason why it is missing.
func (d Describer) Describe(ctx context.Context, add func(name string, data []byte, err error)) {
	data, err := host.DescribeInterfaces()
	add("interfaces.txt", data, err)

	data, err = host.DescribeRoutes()
	add("routes.txt", data, err)

	data, err = runOnNode(ctx, "nft", "list", "ruleset")
	if err != nil {
		data, err = host.DescribeNftables()
	}
	add("nftables.txt", data, err)

	// Both backends may have rules at once, and nft cannot print iptables' extensions.
	for _, family := range []string{"iptables", "ip6tables"} {
		data, err = runOnNode(ctx, family+"-nft-save", "-c")
		add(family+"-nft.txt", data, err)

		data, err = runOnNode(ctx, family+"-legacy-save", "-c")
		if errors.Is(err, exec.ErrNotFound) {
			data, err = runOnNode(ctx, family+"-save", "-c")
			add(family+".txt", data, err)
			continue
		}
		add(family+"-legacy.txt", data, err)
	}

	if d.CNIConfDir != "" {
		describeCNI(d.CNIConfDir, add)
	}
}

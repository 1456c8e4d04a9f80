//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"sigs.k8s.io/yaml"
)

// Places of "testbed exec".
const (
	cluster = "bench"
	node1   = cluster + "/node1"
	node2   = cluster + "/node2"
	world   = "world"
)

// datapathComparison compares the matching cells within one cluster.
func datapathComparison(o options, pattern *regexp.Regexp) (comparison, error) {
	// kube-proxy serves node ports only on a node's primary IP, which is not in the external host's network.
	all := slices.DeleteFunc(allCells(), func(c cell) bool { return c.path == nodePort && !o.replacesKubeProxy() })
	cells := slices.DeleteFunc(slices.Clone(all), func(c cell) bool { return !pattern.MatchString(c.String()) })
	if len(cells) == 0 {
		return nil, fmt.Errorf("-cells matches none of %v", all)
	}
	return func(ctx context.Context, o options, beds [sides]*bed) error {
		results, err := measure(ctx, o, beds, cells)
		if err != nil {
			return err
		}
		fmt.Printf("Medians of %d rounds of %v, with 95 %% confidence intervals. Tuned: %t. Native routing: %t.\n\n",
			o.rounds, o.length, o.tuned, o.native)
		return report(os.Stdout, results, o)
	}, nil
}

func (b *bed) setUpCluster(ctx context.Context, o options) error {
	flags := [sides][]string{cilium: ciliumFlags(o), host: {"--bare"}}[b.side]
	if o.tuned && b.side == causeway {
		flags = append(flags, "--encryption=off", "--big-tcp=off")
	} else if b.side == causeway {
		flags = append(flags, "--encryption=inter-cluster") // Cilium does not encrypt by default.
	}
	if o.native && b.side == causeway {
		flags = append(flags, "--routing=hybrid")
	}
	err := b.up(ctx, o, append(flags, "--clusters", cluster, "--nodes=2")...)
	if err != nil {
		return err
	}
	switch b.side {
	case host: // It needs Kubernetes only to get an external host.
		return sequence(b.testbed(ctx, "kill", "kubelet", node1), b.testbed(ctx, "kill", "kubelet", node2),
			b.testbed(ctx, "kill", "scheduler", cluster), b.testbed(ctx, "kill", "controller-manager", cluster),
			b.testbed(ctx, "kill", "apiserver", cluster))
	case causeway:
		if o.tuned {
			err = errors.Join(b.tuneAgent(ctx, node1), b.tuneAgent(ctx, node2))
		}
	}
	if err != nil {
		return err
	}
	for _, policy := range []bool{false, true} {
		if err := b.deploy(ctx, scope{cluster, scenario{policy: policy}.namespace()}, manifest(policy)); err != nil {
			return err
		}
	}
	return nil
}

// tuneAgent restarts a Causeway agent without flows, and with BPF masquerading.
func (b *bed) tuneAgent(ctx context.Context, node string) error {
	file := filepath.Join(b.dir, node, "agent.yaml")
	doc, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var config map[string]any
	if err := yaml.Unmarshal(doc, &config); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	config["flows"] = map[string]bool{"enabled": false}
	config["masquerade"] = map[string]bool{"bpf": true}
	if doc, err = yaml.Marshal(config); err != nil {
		return err
	}
	if err := os.WriteFile(file, doc, 0o600); err != nil {
		return err
	}
	return sequence(b.testbed(ctx, "kill", "agent", node), b.testbed(ctx, "start", "agent", node))
}

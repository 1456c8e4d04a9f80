//go:build linux && !client && !image

package testbedcmd

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/testbed"

	"github.com/spf13/cobra"
)

func newTestbedStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the test-bed's components and their health",
		Example: `  clustermesh testbed status
  clustermesh testbed status -o json | jq '.clusters[].nodes[].problems'`,
		Args: cobra.NoArgs,
	}
	return withOutput(cmd, func(cmd *cobra.Command, _ []string) (*testbed.Status, error) {
		bed, err := openBed(cmd)
		if err != nil {
			return nil, err
		}
		return bed.Status(cmd.Context())
	}, printTestbedStatus)
}

func printTestbedStatus(p *render.Printer, s *testbed.Status) {
	verdict := p.Paint(render.Green, "ok")
	if !s.OK {
		verdict = p.Paint(render.Red, "problems")
	}
	p.Printf("test-bed in %s: %s, up %s\n", s.Dir, verdict, p.Age(s.Created))
	p.Printf("underlay: %s; encrypted between nodes: %s\n\n", s.UnderlayFamily, modesText(s.Clusters))
	t := render.NewTable("PLACE", "ADDRESS", "PODS", "PID", "NAMESPACE", "STATUS")
	t.Optional("NAMESPACE", "PID", "PODS")
	for _, c := range s.Clusters {
		if !s.Bare {
			t.Add(c.Name+"/kvstore", c.KVStore.Address, "", pid(c.KVStore.PID), c.KVStore.NetNS, aliveWord(c.KVStore))
		}
		if c.Kubernetes != nil {
			t.Add(c.Name+"/kubernetes", c.Kubernetes.Server, "", pid(c.Kubernetes.Parts["apiserver"].PID), c.KVStore.NetNS, kubernetesWord(c.Kubernetes))
		}
		for _, n := range c.Nodes {
			status := "ok"
			if !n.OK {
				status = "error: " + strings.Join(n.Problems, "; ")
			}
			t.Add(c.Name+"/"+n.Name, n.Address, prefixText(n.PodCIDRs), pid(n.PID), n.NetNS, status)
		}
	}
	p.Table(t)
	if len(s.Pods) > 0 {
		p.Printf("\n")
		printPods(p, s.Pods)
	}
	printFaults(p, s)
	p.Printf("\nOpen a shell with: clustermesh testbed exec PLACE -- bash\nThe place %q is the network between nodes.\n", "underlay")
}

func printFaults(p *render.Printer, s *testbed.Status) {
	var faults []string
	for _, part := range s.Partitions {
		faults = append(faults, fmt.Sprintf("partition: %v (%d so far)", part, part.Lost))
	}
	for _, mtu := range s.PathMTUs {
		fault := fmt.Sprintf("MTU: %v", mtu)
		if !mtu.Fragment {
			fault += fmt.Sprintf(" (%d so far)", mtu.Lost)
		}
		faults = append(faults, fault)
	}
	for _, d := range s.Delays {
		faults = append(faults, delayText(d))
	}
	if s.Loss.Percent > 0 {
		faults = append(faults, fmt.Sprintf("every link loses %g %% (%d so far)", s.Loss.Percent, s.Loss.Lost))
	}
	for _, c := range s.Clusters {
		for _, n := range c.Nodes {
			if n.ClockOffset != 0 {
				faults = append(faults, fmt.Sprintf("clock of agent %s/%s: offset by %v", c.Name, n.Name, n.ClockOffset))
			}
		}
	}
	for _, f := range faults {
		p.Printf("\n%s", p.Paint(render.Yellow, f))
	}
	if len(faults) > 0 {
		p.Printf("\n")
	}
}

// modesText formats the clusters' common mode, or each cluster's if they differ.
func modesText(clusters []testbed.ClusterStatus) string {
	var parts []string
	for _, c := range clusters {
		parts = append(parts, c.Name+"="+string(c.Encryption))
	}
	for _, c := range clusters {
		if c.Encryption != clusters[0].Encryption {
			return strings.Join(parts, " ")
		}
	}
	return string(clusters[0].Encryption)
}

func prefixText(prefixes []netip.Prefix) string {
	var parts []string
	for _, p := range prefixes {
		parts = append(parts, p.String())
	}
	return strings.Join(parts, " ")
}

func pid(n int) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprint(n)
}

func aliveWord(s testbed.ProcessStatus) string {
	if s.Alive {
		return "ok"
	}
	return "error: not running"
}

func kubernetesWord(k *testbed.KubernetesStatus) string {
	if len(k.Problems) > 0 {
		return "error: " + strings.Join(k.Problems, "; ")
	}
	return "ok, " + k.Version
}

func printPods(p *render.Printer, pods []testbed.PodStatus) {
	t := render.NewTable("POD", "NODE", "ADDRESS", "LABELS", "PID", "STATUS")
	t.Optional("PID", "LABELS")
	for _, pod := range pods {
		status := pod.State
		if pod.ExitCode != nil {
			status = fmt.Sprintf("%s with %d", status, *pod.ExitCode)
		}
		var address []string // a pod that is being created has none
		for _, a := range []netip.Addr{pod.Address, pod.Address6} {
			if a.IsValid() {
				address = append(address, a.String())
			}
		}
		t.Add(pod.Cluster+"/"+pod.Name, pod.Node, strings.Join(address, " "), labelText(pod.Labels), pid(pod.PID), status)
	}
	p.Table(t)
}

func labelText(labels map[string]string) string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		parts = append(parts, k+"="+labels[k])
	}
	return strings.Join(parts, ",")
}

package preflight

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/helmvalues"
	"causeway/k8s"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// minimumKernel is the oldest upstream Linux with the BPF features that the agent
// needs. Vendors backport them, so only the agent's probes reject a kernel.
const minimumKernel = "6.1"

// CheckPlatform rejects a new installation on a platform where Causeway cannot
// work. It returns warnings, as about nodes that get no agent. Windows nodes are
// always left out, and virtual ones only with skipVirtual.
func (pf Checker) CheckPlatform(ctx context.Context, o options.Options, skipVirtual bool) (warnings []string, err error) {
	s, err := podnetwork.Take(ctx, pf.api)
	if err != nil {
		return nil, err
	}
	return checkPlatform(s, o, skipVirtual)
}

func checkPlatform(s podnetwork.Survey, o options.Options, skipVirtual bool) (warnings []string, err error) {
	switch {
	case s.HasNodeLabel("node.openshift.io/os_id"):
		return nil, errors.New("OpenShift is not supported: " +
			"its operators own the CNI configuration, and its pod network is not a chain of veth plugins")
	case slices.ContainsFunc(s.Nodes, func(n corev1.Node) bool { return strings.HasPrefix(n.Name, "gk3-") }):
		return nil, errors.New(
			"GKE Autopilot is not supported: it does not allow the agent's privileged pods; use a GKE Standard cluster")
	case o.Mode == options.ModeChained && s.CalicoBPF() != "":
		return nil, fmt.Errorf("the eBPF data plane of Calico (enabled by %s) is not supported: "+
			"it translates Services before Causeway can, "+
			"so global Services would never use other clusters; switch Calico to iptables or nftables", s.CalicoBPF())
	}
	warnings = k3sWarnings(s, o)

	var usable int
	var old []string
	unsupported := map[string][]string{}
	for _, n := range s.Nodes {
		if selected, _ := o.Agent.Admits(&n); !selected {
			continue
		}
		if reason := k8s.UnsupportedNode(&n); reason != "" {
			unsupported[reason] = append(unsupported[reason], n.Name)
			continue
		}
		usable++
		if v, err := version.ParseGeneric(n.Status.NodeInfo.KernelVersion); err == nil &&
			v.LessThan(version.MustParseGeneric(minimumKernel)) {
			old = append(old, fmt.Sprintf("%s (Linux %s)", n.Name, n.Status.NodeInfo.KernelVersion))
		}
	}
	if len(old) > 0 {
		warnings = append(warnings, fmt.Sprintf("the kernel on %s needs the BPF features of Linux %s as backports, "+
			"as in RHEL 9.6: the agent probes them, and does not start if one is missing; in that case, "+
			"use a newer node image, such as Amazon Linux 2023, Azure Linux 3 or Ubuntu 24.04",
			progress.Nodes(old), minimumKernel))
	}
	var errs []error
	for _, reason := range slices.Sorted(maps.Keys(unsupported)) {
		fact := fmt.Sprintf("%s, used by %s, cannot run Causeway's agent", reason, progress.Nodes(unsupported[reason]))
		switch {
		case usable == 0:
			errs = append(errs,
				fmt.Errorf("%s, and no other node can: add Linux nodes that allow privileged DaemonSets", fact))
		case reason != k8s.Windows && !skipVirtual:
			errs = append(errs, fmt.Errorf("%s, so pods there could neither reach other clusters nor serve them: "+
				"move those pods, or %s to accept this",
				fact, helmvalues.Pass(helmvalues.Setting("skip-virtual-nodes", true))))
		default:
			warnings = append(warnings, fact+": pods there can neither reach other clusters nor serve them")
		}
	}
	return warnings, errors.Join(errs...)
}

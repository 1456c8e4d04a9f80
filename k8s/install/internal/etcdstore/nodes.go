package etcdstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/k8s"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// In a new ModeCNI cluster, most volume provisioners are pods that wait for the
// network, which waits for etcd, which waits for its volumes. To break that
// cycle, members keep their data on the disks of nodes, in volumes that package
// etcdkeeper creates.

// Place selects the nodes that hold a new installation's etcd data, if it
// uses local disks. It prefers nodes that no autoscaler owns, and spreads them over
// as many zones as possible.
func Place(ctx context.Context, api *kube.Client, o *options.Options) error {
	if o.Mode != options.ModeCNI || o.Etcd.StorageClass != "" || len(o.Etcd.Nodes) > 0 {
		return nil
	}
	if store, err := Keeper(api, o.Namespace).Survey(ctx); err != nil || store.Used() {
		return err
	}
	nodes, err := kube.List[corev1.Node](ctx, api, "", metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", api.Host, err)
	}
	o.Etcd.Nodes = chooseNodes(candidates(o, nodes), o.Etcd.Members)
	if n := len(o.Etcd.Nodes); n < o.Etcd.Members {
		return tooFewNodes(n, len(nodes), o.Etcd.Members)
	}
	return nil
}

const oneMemberDetected = "etcd: one member, which grows to 3 when the cluster has 3 nodes that can run one"

// Fit completes the number of members and their nodes, from the installed
// options, from retained data or from the cluster's size.
func Fit(ctx context.Context, api *kube.Client, has, o *options.Options) (detected []string, err error) {
	options.SetDefault(&o.Etcd.Members, len(o.Etcd.Nodes))
	if has != nil {
		options.SetDefault(&o.Etcd.Members, has.Etcd.Members)
		if o.Release != "" || len(o.Etcd.Nodes) == 0 || o.Etcd.Members == has.Etcd.Members ||
			!slices.Equal(o.Etcd.Nodes, has.Etcd.Nodes) {
			return nil, nil
		}
	}
	store, err := Keeper(api, cmp.Or(o.Namespace, naming.DefaultNamespace)).Survey(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := kube.List[corev1.Node](ctx, api, "", metav1.ListOptions{})
	if err != nil && !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: list Nodes: %w", api.Host, err)
	}
	eligible := candidates(o, nodes)
	if !store.Used() && has == nil {
		if n := len(chooseNodes(eligible, installopt.DefaultMembers)); o.Etcd.Members == 0 && 0 < n && n < installopt.DefaultMembers {
			o.Etcd.Members = 1
			detected = []string{oneMemberDetected}
		}
		return detected, nil
	}
	s := store.Existing()
	if s == nil {
		s = &plan.State{OnNodes: true}
	}
	options.SetDefault(&o.Etcd.Members, s.Members)
	if o.Release != "" || !s.OnNodes || (has == nil && o.Etcd.StorageClass != "") {
		return nil, nil
	}
	if options.Matches(options.TokenPattern, s.Token) {
		o.Etcd.Token = s.Token // so that a purge finds the directories
	}
	if has == nil && len(o.Etcd.Nodes) > 0 {
		return nil, nil
	}
	// The CLI lists the nodes. Those that have data come first.
	var hosts []string
	for _, slot := range s.Slots {
		hosts = append(hosts, slot.Node)
	}
	o.Etcd.Nodes = nil
	for _, host := range append(hosts, chooseNodes(eligible, plan.MaxSlots)...) {
		if host != "" && len(o.Etcd.Nodes) < o.Etcd.Members && !slices.Contains(o.Etcd.Nodes, host) {
			o.Etcd.Nodes = append(o.Etcd.Nodes, host)
		}
	}
	if len(o.Etcd.Nodes) < o.Etcd.Members {
		return nil, tooFewNodes(len(o.Etcd.Nodes), len(nodes), o.Etcd.Members)
	}
	return nil, nil
}

func tooFewNodes(fit, all, members int) error {
	return fmt.Errorf("%d of the cluster's %d nodes can run etcd members, but %d members need one each: %s, "+
		"or see %s and %s",
		fit, all, members, helmvalues.Pass(helmvalues.Setting("etcd-members", 1)),
		helmvalues.Name("etcd-tolerations"), helmvalues.Name("etcd-node-selector"))
}

// candidates returns the nodes that etcd's node selector admits, without the
// taints that it tolerates.
func candidates(o *options.Options, nodes []corev1.Node) (eligible []corev1.Node) {
	for _, n := range nodes {
		if selected, taints := o.Etcd.Admits(&n); selected && k8s.UnsupportedNode(&n) == "" {
			n.Spec.Taints = taints
			eligible = append(eligible, n)
		}
	}
	return eligible
}

// chooseNodes returns up to n nodes, by their hostnames.
func chooseNodes(nodes []corev1.Node, n int) (chosen []string) {
	eligible := slices.DeleteFunc(slices.Clone(nodes), func(n corev1.Node) bool { return !canRunMember(&n) })
	perZone := map[string]int{}
	zone := func(n corev1.Node) string { return n.Labels[corev1.LabelTopologyZone] }
	for ; len(chosen) < n && len(eligible) > 0; eligible = eligible[1:] {
		slices.SortFunc(eligible, func(a, b corev1.Node) int {
			return cmp.Or(cmp.Compare(etcdkeeper.Risk(&a), etcdkeeper.Risk(&b)),
				cmp.Compare(perZone[zone(a)], perZone[zone(b)]), strings.Compare(a.Name, b.Name))
		})
		chosen = append(chosen, eligible[0].Labels[corev1.LabelHostname])
		perZone[zone(eligible[0])]++
	}
	return chosen
}

// canRunMember reports whether an etcd pod can be scheduled on a node.
func canRunMember(n *corev1.Node) bool {
	if n.Spec.Unschedulable || n.Labels[corev1.LabelHostname] == "" || n.Labels[corev1.LabelOSStable] != "linux" {
		return false
	}
	return !slices.ContainsFunc(n.Spec.Taints, func(taint corev1.Taint) bool {
		tolerated := taint.Effect == corev1.TaintEffectPreferNoSchedule ||
			taint.Key == corev1.TaintNodeNotReady // even with NoExecute, which pods tolerate for some minutes
		return !tolerated &&
			!slices.ContainsFunc(chart.StoreTolerations, func(t corev1.Toleration) bool {
				return t.Key == taint.Key && t.Effect == taint.Effect
			})
	})
}

// checkNodesExist rejects nodes that do not exist.
func checkNodesExist(nodes []corev1.Node, o options.Options) error {
	for _, name := range o.Etcd.Nodes {
		if !slices.ContainsFunc(nodes, func(n corev1.Node) bool { return n.Labels[corev1.LabelHostname] == name }) {
			return fmt.Errorf("%s: no node has the label %s=%s",
				helmvalues.Name("etcd-nodes"), corev1.LabelHostname, name)
		}
	}
	return nil
}

// Adapt fits etcd into a small cluster, or one without a default
// StorageClass. New EKS clusters are usually both.
func Adapt(ctx context.Context, api *kube.Client, s podnetwork.Survey, o *options.Options, f *detect.Findings) error {
	eligible := candidates(o, s.Nodes)
	if n := len(chooseNodes(eligible, installopt.DefaultMembers)); o.Etcd.Members == 0 && 0 < n && n < installopt.DefaultMembers {
		o.Etcd.Members = 1
		f.Note(oneMemberDetected)
	}
	if o.Etcd.StorageClass != "" || len(o.Etcd.Nodes) > 0 {
		return nil
	}
	if err := checkStorage(ctx, api, *o); !errors.Is(err, errNoDefaultClass) {
		return nil // the preflight checks report other errors
	}
	members := cmp.Or(o.Etcd.Members, installopt.DefaultMembers)
	if chosen := chooseNodes(eligible, members); len(chosen) == members {
		o.Etcd.Nodes = chosen
		f.Warnings = append(f.Warnings,
			fmt.Sprintf("there is no default StorageClass, so etcd stores its data on the disks of %s. Members "+
				"move when nodes are drained. To outlive the loss of all nodes, the data needs %s",
				progress.Nodes(chosen), helmvalues.Name("etcd-storage-class")))
	}
	return nil
}

package install

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s"
)

// In a new ModeCNI cluster, most volume provisioners are pods that wait for the
// network, which waits for etcd, which waits for its volumes. To break that
// cycle, members keep their data on the disks of nodes chosen at installation,
// in pre-created volumes.

// storeVolume returns member i's volume, a directory on a node. The path
// includes the token, so that a later installation never finds this one's data.
func (v values) storeVolume(i, node string) *corev1.PersistentVolume {
	kind := corev1.HostPathDirectoryOrCreate
	meta := v.clusterMeta(StoreName+"-"+i, storeComponent)
	meta.Annotations = retainAnnotations() // because the claims are kept
	return &corev1.PersistentVolume{
		ObjectMeta: meta,
		Spec: corev1.PersistentVolumeSpec{
			Capacity: corev1.ResourceList{
				corev1.ResourceStorage: resource.MustParse(v.storageSize),
			},
			AccessModes:                   []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
			PersistentVolumeReclaimPolicy: corev1.PersistentVolumeReclaimRetain,
			PersistentVolumeSource: corev1.PersistentVolumeSource{
				HostPath: &corev1.HostPathVolumeSource{Path: v.storeDir(), Type: &kind},
			},
			// Bind the volume and its claim exclusively to each other.
			ClaimRef: &corev1.ObjectReference{
				APIVersion: "v1", Kind: "PersistentVolumeClaim", Namespace: v.namespace,
				Name: "data-" + StoreName + "-" + i,
			},
			NodeAffinity: &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{
				NodeSelectorTerms: []corev1.NodeSelectorTerm{{
					MatchExpressions: []corev1.NodeSelectorRequirement{
						{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{node}},
					},
				}},
			}},
		},
	}
}

// storeDir returns the data directory on nodes.
func (v values) storeDir() string { return storeDir(v.storeToken) }

func storeDir(token string) string { return stateDir + "/etcd/" + token }

// RemoveStoreData deletes this node's etcd data for the installation with the
// given token. No member may be running.
func RemoveStoreData(token string) error {
	if !tokenText().MatchString(token) {
		return fmt.Errorf("--store-data %q is not an installation token of 8 to 64 letters, digits and hyphens", token)
	}
	return os.RemoveAll(storeDir(token))
}

// PlaceStore selects the nodes that hold a new installation's etcd data, if it
// uses local disks. It spreads them over as many zones as possible.
func (c *Cluster) PlaceStore(ctx context.Context, o *Options) error {
	if o.Mode != ModeCNI || o.StorageClass != "" || len(o.StoreNodes) > 0 {
		return nil
	}
	nodes, err := listObjects[corev1.Node](ctx, c.api, "", metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", c.api.host, err)
	}
	o.StoreNodes = chooseNodes(o.storeCandidates(nodes), o.Members)
	if n := len(o.StoreNodes); n < o.Members {
		return fmt.Errorf("%d of the cluster's %d nodes can run etcd members, but %d members need one each: "+
			"pass --etcd-members 1, or see --etcd-tolerations and --etcd-node-selector",
			n, len(nodes), o.Members)
	}
	return nil
}

// storeCandidates returns the nodes that etcd's node selector admits, without the
// taints that it tolerates.
func (o *Options) storeCandidates(nodes []corev1.Node) (eligible []corev1.Node) {
	for _, n := range nodes {
		if selected, taints := o.Etcd.admits(&n); selected && k8s.UnsupportedNode(&n) == "" {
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
			return cmp.Or(cmp.Compare(perZone[zone(a)], perZone[zone(b)]), strings.Compare(a.Name, b.Name))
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
			!slices.ContainsFunc(storeTolerations, func(t corev1.Toleration) bool {
				return t.Key == taint.Key && t.Effect == taint.Effect
			})
	})
}

// checkStoreNodes rejects nodes that do not exist.
func checkStoreNodes(nodes []corev1.Node, o Options) error {
	for _, name := range o.StoreNodes {
		if !slices.ContainsFunc(nodes, func(n corev1.Node) bool { return n.Labels[corev1.LabelHostname] == name }) {
			return fmt.Errorf("--etcd-nodes: no node has the label %s=%s", corev1.LabelHostname, name)
		}
	}
	return nil
}

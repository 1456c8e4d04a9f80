package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// CheckNew checks that a new etcd cluster can be scheduled. An existing one
// is exempt, because it keeps running when nodes or StorageClasses are removed.
func CheckNew(ctx context.Context, api *kube.Client, o options.Options) error {
	if store, err := Keeper(api, o.Namespace).Survey(ctx); err != nil || store.Used() {
		return err
	}

	err := checkStorage(ctx, api, o)
	if errors.Is(err, errNoDefaultClass) && o.Release != "" {
		err = nil // The data goes on the nodes' disks.
	}
	return errors.Join(err, checkNodes(ctx, api, o))
}

// AnnotationDefaultClass is the annotation that marks the default StorageClass.
const AnnotationDefaultClass = "storageclass.kubernetes.io/is-default-class"

var errNoDefaultClass = errors.New("there is no default StorageClass for the etcd volumes")

// checkStorage rejects volume claims that could never be bound.
func checkStorage(ctx context.Context, api *kube.Client, o options.Options) error {
	if len(o.Etcd.Nodes) > 0 {
		return nil
	}
	classes, err := api.Resource(kube.OfKind("storage.k8s.io/v1", "StorageClass")).List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list StorageClasses: %w", api.Host, err)
	}
	var names []string
	for _, class := range classes.Items {
		if class.GetName() == o.Etcd.StorageClass || (o.Etcd.StorageClass == "" && class.GetAnnotations()[AnnotationDefaultClass] == "true") {
			return nil
		}
		names = append(names, class.GetName())
	}
	if o.Etcd.StorageClass != "" {
		return fmt.Errorf("there is no StorageClass %s for the etcd volumes: %s one of %s",
			o.Etcd.StorageClass, helmvalues.PassWith("etcd-storage-class"), orNone(names))
	}
	return fmt.Errorf("%w: %s one of %s", errNoDefaultClass, helmvalues.PassWith("etcd-storage-class"), orNone(names))
}

// checkNodes rejects more etcd members than nodes, since each member needs its own.
func checkNodes(ctx context.Context, api *kube.Client, o options.Options) error {
	nodes, err := kube.List[corev1.Node](ctx, api, "", metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("the API server %s: list Nodes: %w", api.Host, err)
	}
	if n := len(nodes); n < o.Etcd.Members {
		return fmt.Errorf("the cluster has %d nodes, but the %d etcd members need one each: %s",
			n, o.Etcd.Members, helmvalues.Pass(helmvalues.Setting("etcd-members", 1)))
	}
	return checkNodesExist(nodes, o)
}

func orNone(names []string) string {
	if len(names) == 0 {
		return fmt.Sprintf("(there is none; %s stores the data on the nodes' disks)", helmvalues.Name("etcd-nodes"))
	}
	return strings.Join(names, ", ")
}

package watch

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"causeway/internal/cilium"
	"causeway/k8s/boot"
)

// FollowHandover passes each state of the handover from ClusterMesh to set, until ctx
// is done. Deleting the ConfigMap changes nothing, because ClusterMesh may be gone.
func FollowHandover(ctx context.Context, s *Source, set func(state string)) error {
	namespace, err := os.ReadFile(boot.OwnNamespaceFile)
	if err != nil {
		return fmt.Errorf("an agent in standby must run in a pod: %w", err)
	}
	put := func(_ statedb.WriteTxn, c *corev1.ConfigMap) error {
		if state := c.Data[cilium.HandoverKey]; state != "" {
			set(state)
		}
		return nil
	}
	tasks, ctx := errgroup.WithContext(s.withDebugLogging(ctx))
	follow(ctx, tasks, s, s.core, kind[*corev1.ConfigMap]{
		name: "configmaps", slim: func(c *corev1.ConfigMap) { slimMeta(&c.ObjectMeta) }, put: put,
		fields: fields.SelectorFromSet(fields.Set{
			metav1.ObjectNameField: cilium.HandoverName, "metadata.namespace": strings.TrimSpace(string(namespace)),
		}),
		all: func(_ statedb.WriteTxn, all []*corev1.ConfigMap) error {
			return put(nil, append(all, new(corev1.ConfigMap))[0])
		},
		drop: func(statedb.WriteTxn, *corev1.ConfigMap) error { return nil },
	})
	return tasks.Wait()
}

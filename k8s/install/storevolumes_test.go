package install

import (
	"fmt"
	"strings"
	"testing"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestOptionsMustFitTheData(t *testing.T) {
	for _, tc := range []struct {
		expands bool
		change  func(*options.Options)
		want    string
	}{
		{false, func(*options.Options) {}, "<nil>"},
		{true, func(o *options.Options) { o.Etcd.StorageSize = "4Gi" }, "<nil>"},
		{false, func(o *options.Options) { o.Etcd.StorageSize = "4Gi" }, `StorageClass "fast" does not have allowVolumeExpansion`},
		{true, func(o *options.Options) { o.Etcd.StorageSize = "1Gi" }, "volumes cannot shrink"},
		{true, func(o *options.Options) { o.Etcd.Nodes = []string{"a", "b", "c"} }, "cannot move to the nodes' disks"},
	} {
		c := clusterOf(t, map[string]string{
			"storageclasses": fmt.Sprintf("[{metadata: {name: fast}, allowVolumeExpansion: %t}]", tc.expands),
			"persistentvolumeclaims": "[{metadata: {name: data-causeway-etcd-0}, status: {phase: Bound}, " +
				"spec: {volumeName: v, storageClassName: fast, resources: {requests: {storage: 2Gi}}}}]",
			"persistentvolumes": "[{metadata: {name: v}, " +
				"spec: {claimRef: {namespace: causeway-system, name: data-causeway-etcd-0}}}]",
		})
		has := sample.Minimal()
		o := sample.Minimal()
		tc.change(&o)
		if err := c.admit(t.Context(), &has, o); !strings.Contains(fmt.Sprint(err), tc.want) {
			t.Errorf("got %v, want %s", err, tc.want)
		}
		if err := c.checkAuthority(t.Context(), o.Namespace); !strings.Contains(fmt.Sprint(err), "data is retained") {
			t.Errorf("a new CA beside the data: %v", err)
		}
	}
}

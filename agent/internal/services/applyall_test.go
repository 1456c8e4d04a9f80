package services

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
)

func TestApplyManyServices(t *testing.T) {
	const count = 300

	store := fake.NewMemory()
	s := newServices(t, store)
	s.Cluster.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix("100.64.64.0/20")}
	stored := func() int {
		entries, _ := store.List(t.Context(), lb.ServicesPrefix(s.Cluster.Name))
		return len(entries)
	}

	var file strings.Builder
	for i := range count {
		file.WriteString("---\n" + strings.Replace(string(shopManifest("")), "shop", fmt.Sprint("s", i), 1))
	}

	// Only the plan can find this conflict, after all other Services.
	const static = "---\n{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {clusterIP: 100.64.200.1, ports: [{port: 80}]}}\n"
	_, err := s.Apply(t.Context(), []byte(file.String()+fmt.Sprintf(static, "a")+fmt.Sprintf(static, "b")))
	if err == nil || stored() != 0 {
		t.Fatalf("a rejected file stored %d Services: %v", stored(), err)
	}

	results, err := s.Apply(t.Context(), []byte(file.String()))
	ips := map[string]bool{}
	for _, r := range results {
		ips[r.ClusterIPs[0]] = true
	}
	if err != nil || stored() != count || len(ips) != count {
		t.Fatalf("%d Services are stored with %d IPs: %v", stored(), len(ips), err)
	}

	if _, err := s.Change(t.Context(), []byte(file.String()), true, true); err != nil || stored() != count {
		t.Errorf("a dry run left %d Services: %v", stored(), err)
	}
	if _, err := s.Change(t.Context(), []byte(file.String()), true, false); err != nil || stored() != 0 {
		t.Errorf("deleting left %d Services: %v", stored(), err)
	}
}

func TestServiceExportOutlivesAnApply(t *testing.T) {
	const (
		service = "{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {selector: {a: b}, ports: [{port: 80}]}}"
		export  = "{apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, metadata: {name: shop}}"
	)

	store := fake.NewMemory()
	s := newServices(t, store)
	if _, err := s.Apply(t.Context(), []byte(export)); err == nil || !strings.Contains(err.Error(), "has no Service") {
		t.Errorf("an export without its Service: %v", err)
	}

	key := lb.ServiceKey(s.Cluster.Name, lb.Name{Namespace: "default", Name: "shop"})
	for i, step := range []struct {
		file             string
		deleting, shared bool
	}{
		{service, false, false}, {export, false, true}, {service, false, true}, {export, true, false},
		{export + "\n---\n" + service, false, true},
	} {
		if _, err := s.Change(t.Context(), []byte(step.file), step.deleting, false); err != nil {
			t.Fatal(err)
		}

		entry, _ := store.Get(t.Context(), key)
		if got, err := lb.DecodeService(key, entry.Value); err != nil || got.Shared != step.shared {
			t.Errorf("step %d: shared is %v: %v", i, got.Shared, err)
		}
	}
}

func (s *Declarer) Apply(ctx context.Context, manifests []byte) ([]api.ServiceResult, error) {
	return s.Change(ctx, manifests, false, false)
}

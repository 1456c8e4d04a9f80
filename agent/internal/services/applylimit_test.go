package services

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/kvstore/fake"
)

func TestApplyLimitCountsOnlyChangedServices(t *testing.T) {
	s := newServices(t, fake.NewMemory())
	s.Cluster.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix("100.64.64.0/20")}
	apply := func(n int) error {
		var file strings.Builder
		for i := range n {
			file.WriteString("---\n" + strings.Replace(string(shopManifest("")), "shop", fmt.Sprint("s", i), 1))
		}
		_, err := s.Apply(t.Context(), []byte(file.String()))
		return err
	}
	if err := apply(65); err == nil || !strings.Contains(err.Error(), "at most 64 new Services") {
		t.Errorf("applying 65 new Services: %v", err)
	}
	for _, n := range []int{64, 128, 192} {
		if err := apply(n); err != nil {
			t.Fatalf("applying %d Services, of which 64 are new: %v", n, err)
		}
	}
}

package options_test

import (
	"testing"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestReleasesValuesLetEtcdGrow(t *testing.T) {
	for grows, want := range map[bool]int{true: 0, false: 1} {
		o := sample.Minimal()
		o.Release = "causeway"
		o.Etcd.Members = 1
		o.GrowsStore = grows

		values, err := o.ValuesToKeep()
		if err != nil {
			t.Fatal(err)
		}

		next, err := options.ParseRelease("causeway", "causeway-system", string(values))
		if err != nil || next.Etcd.Members != want {
			t.Errorf("growing %t: the values have %d members, want %d: %v", grows, next.Etcd.Members, want, err)
		}
	}
}

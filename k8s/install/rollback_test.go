package install

import (
	"slices"
	"strings"
	"testing"

	"causeway/internal/installopt"
	"causeway/internal/version"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/options"
	"causeway/k8s/settings"
)

// markNew makes an option one that the previous version lacks, until the test ends.
func markNew(t *testing.T, flag string) {
	option := &installopt.All[slices.IndexFunc(installopt.All, func(o installopt.Option) bool { return o.Flag == flag })]
	since := option.Since
	t.Cleanup(func() { option.Since = since })
	option.Since = version.Number
}

// The image of a rollback would reject the key of a new option, in the agents'
// configuration and in the options.
func TestNewOptionPreventsARollbackOnlyIfSet(t *testing.T) {
	markNew(t, "max-connections")
	for _, limit := range []int{0, 500_000} {
		o := options.Options{Limits: options.Limits{Backends: 1000, Connections: limit}}
		for _, text := range []string{configOf(t, o), jsontree.Text(o)} {
			if strings.Contains(text, "connections") != (limit > 0) {
				t.Errorf("with the limit %d: %s", limit, text)
			}
		}
		if lost := rollbackLosses(&o); lost.Fatal() != (limit > 0) {
			t.Errorf("with the limit %d, a rollback loses %+v", limit, lost)
		}

		o.Release = "causeway"
		if lost := rollbackLosses(&o); len(lost) > 0 {
			t.Errorf("Helm resets the limit %d, but a rollback loses %+v", limit, lost)
		}
	}
}

func TestReleasedOptionsAllowARollback(t *testing.T) {
	o := options.Options{Routing: "hybrid", LoadBalancer: settings.LoadBalancer{Algorithm: "maglev", IgnoreExternalIPs: true}}
	o.SetDefaults()
	if lost := rollbackLosses(&o); len(lost) > 0 {
		t.Errorf("a rollback loses %+v", lost)
	}
}

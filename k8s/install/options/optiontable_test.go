package options_test

import (
	"reflect"
	"testing"

	"causeway/internal/installopt"
	"causeway/internal/ports"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

// Users build their firewalls from the table of ports.
func TestEveryListenerIsInThePortTable(t *testing.T) {
	o := sample.Minimal()
	o.Hubble.Service = true
	o.UI.Enabled = true
	o.GlobalDNS.Zones = []string{"example.com"}
	o.WorkloadIdentity.JWT.Issuer = "https://example.com"
	for _, l := range o.Listeners() {
		if p := ports.Lookup(uint16(l.Port)); p.Flag != l.Flag || p.UDP() != l.UDP {
			t.Errorf("%+v: internal/ports has %+v", l, p)
		}
	}
}

func TestOptionsAreDeclaredConsistently(t *testing.T) {
	flags := map[string]bool{}
	for _, o := range installopt.All {
		if o.Flag != "" && flags[o.Flag] {
			t.Errorf("--%s is declared twice", o.Flag)
		}
		flags[o.Flag] = true

		if o.Flag != "" && options.ValueType(o).Kind() == reflect.Bool && o.Default == nil {
			t.Errorf("--%s is boolean, so it needs +default", o.Flag)
		}
	}
}

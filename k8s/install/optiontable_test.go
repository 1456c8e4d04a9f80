package install

import (
	"cmp"
	"reflect"
	"testing"

	"causeway/internal/installopt"
	"causeway/internal/ports"
)

// A field without a row would escape the rollback check.
func TestEveryOptionIsInTheTable(t *testing.T) {
	fields := map[string]bool{"namespace": true, "helmRelease": true}
	names := map[string]bool{}
	for _, o := range installopt.All {
		if names[o.Value] || (o.Flag != "" && names["--"+o.Flag]) {
			t.Errorf("%s or --%s is declared twice", o.Value, o.Flag)
		}
		fields[cmp.Or(o.Field, o.Value)], names[o.Value], names["--"+o.Flag] = true, true, true
		if o.In(new(Options)).IsValid() == (o.Field == installopt.NoField) {
			t.Fatalf("%s: want either a field in Options or NoField", o.Value)
		}
		if o.Flag != "" && valueType(o).Kind() == reflect.Bool && o.Default == nil {
			t.Errorf("--%s is boolean, so it needs a Default", o.Flag)
		}
	}
	var walk func(prefix string, in reflect.Type)
	walk = func(prefix string, in reflect.Type) {
		for _, f := range reflect.VisibleFields(in) {
			switch name := prefix + installopt.JSONName(f); {
			case f.Anonymous || !f.IsExported() || fields[name]:
			case f.Type.Kind() == reflect.Struct:
				walk(name+".", f.Type)
			default:
				t.Errorf("add %s to internal/installopt/table.go", name)
			}
		}
	}
	walk("", reflect.TypeFor[Options]())
}

// Users build their firewalls from the table of ports.
func TestEveryListenerIsInThePortTable(t *testing.T) {
	o := testOptions()
	o.Hubble.Service = true
	o.UI.Enabled = true
	o.GlobalDNS.Zones = []string{"example.com"}
	o.WorkloadIdentity.JWT.Issuer = "https://example.com"
	for _, l := range o.listeners() {
		if p := ports.Lookup(uint16(l.port)); "--"+p.Flag != l.flag || p.UDP() != l.udp {
			t.Errorf("%+v: internal/ports has %+v", l, p)
		}
	}
}

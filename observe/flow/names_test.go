package flow

import (
	"testing"

	"causeway/lb"
)

func TestImportsMatchByTheirOwnNames(t *testing.T) {
	name := lb.Name{Namespace: "shop", Name: "orders"}
	local := &Record{Service: &Service{Name: name}}
	imported := &Record{Service: &Service{Name: lb.DerivedName(name), Import: name.Name}}
	for pattern, want := range map[string][2]bool{
		"shop/ord":                                 {true, true},
		"shop/orders.clusterset":                   {false, true},
		"orders.shop.svc.clusterset.local.":        {false, true},
		"default/orders.shop.svc.clusterset.local": {false, true},
		lb.DerivedName(name).String():              {false, true},
		"shop/de":                                  {false, false},
		"web/orders":                               {false, false},
	} {
		m, err := Query{Include: []Filter{{Services: []string{pattern}}}}.Compile()
		if err != nil {
			t.Fatal(err)
		}
		if got := [2]bool{m.Match(local), m.Match(imported)}; got != want {
			t.Errorf("%s matches the Service and its import: %v, want %v", pattern, got, want)
		}
	}
}

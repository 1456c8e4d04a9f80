package cli

import (
	"testing"

	"causeway/lb"
)

func TestParseService(t *testing.T) {
	for _, c := range []struct{ text, namespace, want string }{
		{"cart", "", "default/cart"},
		{"cart", "shop", "shop/cart"},
		{"shop/cart", "", "shop/cart"},
		{"shop/cart", "shop", "shop/cart"},
		{"svc/cart", "", "default/cart"},
		{"service/cart", "shop", "shop/cart"},
		{"services/cart.shop", "", "shop/cart"},
		{"service/shop/cart", "", "shop/cart"},
		{"svc/svc/cart", "", "svc/cart"},
		{"cart.shop", "", "shop/cart"},
		{"cart.shop.svc", "", "shop/cart"},
		{"cart.shop.svc.cluster.local.", "", "shop/cart"},
		{"cart.clusterset", "shop", "shop/cart.clusterset"},
		{"shop/cart.clusterset", "", "shop/cart.clusterset"},
		{"cart.shop.svc.clusterset.local", "", "shop/cart.clusterset"},
		{"shop/cart", "web", ""},
		{"", "", ""},
		{"svc/", "", ""},
		{"/cart", "", ""},
		{"shop/", "", ""},
		{"pod/shop/cart", "", ""},
	} {
		ref, err := ParseService(c.text, c.namespace)
		got := ref.OrDefault().String()
		if err != nil {
			got = ""
		}
		if got != c.want {
			t.Errorf("%q -n %q: got %q, %v; want %q", c.text, c.namespace, got, err, c.want)
		}
	}
}

func TestANamespaceMayBeCalledServices(t *testing.T) {
	ref, err := ParseService("services/cart", "")
	if err != nil {
		t.Fatal(err)
	}
	inDefault := lb.ParseName("default/cart")
	neighbor := lb.ParseName("services/db")
	for _, c := range []struct {
		existing []lb.Name
		want     string
	}{
		{[]lb.Name{inDefault}, "default/cart"},
		{[]lb.Name{inDefault, neighbor}, "services/cart"},
		{nil, "services/cart"},
	} {
		if got := ref.Among(c.existing).String(); got != c.want {
			t.Errorf("among %v: got %s, want %s", c.existing, got, c.want)
		}
	}
}

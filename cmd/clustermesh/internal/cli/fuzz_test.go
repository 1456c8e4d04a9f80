package cli

import (
	"strings"
	"testing"
)

func FuzzParseService(f *testing.F) {
	for _, text := range []string{"cart", "shop/cart", "svc/shop/cart", "cart.shop", "cart.shop.svc.cluster.local", "services/cart"} {
		f.Add(text, "")
		f.Add(text, "shop")
	}
	f.Fuzz(func(t *testing.T, text, namespace string) {
		ref, err := ParseService(text, namespace)
		if err != nil {
			return
		}

		// The name becomes one segment of an API path.
		if ref.Name.Name == "" || strings.Contains(ref.Name.Name, "/") {
			t.Errorf("%q has the name %q", text, ref.Name.Name)
		}
		if namespace != "" && ref.Name.Namespace != namespace {
			t.Errorf("%q with -n %q is in the namespace %q", text, namespace, ref.Name.Namespace)
		}
		if !ref.Matches(ref.OrDefault()) {
			t.Errorf("%q does not match %v, which it names", text, ref.OrDefault())
		}
	})
}

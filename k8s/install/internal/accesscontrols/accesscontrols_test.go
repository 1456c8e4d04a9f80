package accesscontrols

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func TestGatewayStaysWhileRoutesRestrictServices(t *testing.T) {
	for _, c := range []struct {
		target, fields string
		rejected       bool
	}{{"HTTPRoute", kubetest.BasicAuth, true}, {"HTTPRoute", "hsts: {}", false}, {"Service", kubetest.BasicAuth, false}} {
		has := options.Options{Namespace: "causeway", Gateway: options.Gateway{Enabled: true}}

		api := kubetest.Client(t, kubetest.RestrictedService(c.target, c.fields))
		err := CheckGatewayRemoval(t.Context(), api, has, options.Options{})
		if (err != nil) != c.rejected || (err != nil && !strings.Contains(err.Error(), "shop/pay port http (HTTPRoute shop/pay)")) {
			t.Errorf("%+v: removing the gateway: %v", c, err)
		}
	}
}

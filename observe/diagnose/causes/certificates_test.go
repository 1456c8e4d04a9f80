package causes

import (
	"fmt"
	"testing"
	"time"

	"causeway/observe/api"
)

func TestCertificatesOnTheGatewaysPath(t *testing.T) {
	now := time.Now()
	ref := func(kind, name string) api.ObjectRef { return api.ObjectRef{Kind: kind, Namespace: "shop", Name: name} }
	dated := func(of api.ObjectRef, left time.Duration) api.GatewayCertificate {
		return api.GatewayCertificate{ObjectRef: of, NotBefore: now.Add(left - 24*time.Hour), NotAfter: now.Add(left)}
	}
	door := ref("Gateway", "door")
	route := ref("HTTPRoute", "web")
	secret := ref("Secret", "tls")
	expired := func(of api.ObjectRef, role api.CertificateRole, user api.ObjectRef) []api.UsedCertificate {
		return []api.UsedCertificate{{GatewayCertificate: dated(of, -time.Hour), Role: role, Users: []api.ObjectRef{user}}}
	}

	for name, test := range map[string]struct {
		left   time.Duration
		others []api.UsedCertificate
		want   string
	}{
		"short-lived":     {left: 8 * time.Hour},
		"about to expire": {left: time.Hour, want: "certificate-expiring degraded;"},
		"expired":         {left: -time.Hour, want: "certificate-expired failing;"},
		"its issuer":      {8 * time.Hour, expired(secret, api.RoleIssuer, door), "certificate-expired failing;"},
		"a backend's CA":  {8 * time.Hour, expired(ref("Service", "api"), api.RoleBackendCAs, route), "certificate-expired failing;"},
		"the clients' CA": {8 * time.Hour, expired(door, api.RoleClientCAs, door), "certificate-expired degraded;"},
		"another gateway": {8 * time.Hour, expired(ref("Secret", "other"), api.RoleKeyPair, ref("Gateway", "other")), ""},
	} {
		g := api.Gateway{ObjectRef: door, Listeners: []api.GatewayListener{{
			Name: "https", Routes: []api.ObjectRef{route}, Certificates: []api.GatewayCertificate{dated(secret, test.left)},
		}}}
		list := api.GatewayList{Gateways: []api.Gateway{g}, Certificates: test.others}

		got := ""
		for _, c := range Find(Evidence{Now: now, Gateway: &g, Gateways: list}).Causes {
			got += fmt.Sprint(c.ID, " ", c.Impact, ";")
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

package main

import (
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
)

func TestGatewayCommands(t *testing.T) {
	const route = `"kind":"HTTPRoute","namespace":"shop","name":"cart"`
	file := manifestFile(t, "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: cart}, spec: {}}")
	a := clitest.NewFakeAgent(t, map[string]string{
		"GET /v1/gateways": `{"gateways":[{"kind":"Gateway","namespace":"infra","name":"web","addresses":["192.0.2.1"],
			"listeners":[{"name":"http","protocol":"HTTP","port":80,"nodePort":30080,"routes":[{` + route + `}]}]}],"problems":[{` + route + `,"problems":["no\u001b backend"]}]}`,
		"POST /v1/gateways/explain": `[{"gateway":{"kind":"IngressClass","name":"causeway"},"rule":{"route":{` + route + `},"name":"0","match":"path prefix /"},"why":"because",
			"backends":[{"service":"shop/cart:http","weight":1}],"status":503,"outcome":"it fails"},{"gateway":{"kind":"Gateway","name":"unrelated"}}]`,
		"POST /v1/gateways/objects":   `[{` + route + `,"action":"created","problems":["no backend"]}]`,
		"DELETE /v1/gateways/objects": `[{` + route + `,"action":"deleted"}]`,
	})
	for _, tc := range []struct {
		args           string
		code           int
		out, err, sent string
	}{
		{args: "list", out: `GATEWAY ADDRESSES LISTENER PORT HOSTNAME ROUTES Gateway/infra/web 192.0.2.1 http 80:30080/HTTP - shop/cart Problems: HTTPRoute/shop/cart: no\x1b backend`},
		{
			args: "explain http://shop/ -X POST -H A:b", code: cli.ExitFailed, sent: `{"url":"http://shop/","method":"POST","headers":["A:b"]}`,
			out: "IngressClass/causeway: it fails route HTTPRoute/shop/cart rule 0: path prefix / why because backend shop/cart:http, weight 1 no endpoints",
		},
		{args: "apply -n shop -f " + file, out: "HTTPRoute/shop/cart created", err: "warning: HTTPRoute/shop/cart: no backend", sent: `"namespace":"shop"`},
		{args: "delete httproute/cart", out: "HTTPRoute/shop/cart deleted", sent: "name=httproute%2Fcart"},
		{args: "delete", code: cli.ExitUsage, err: "specify either a name or -f FILE"},
		{args: "explain", code: cli.ExitUsage, err: "give one URL"},
	} {
		a.Requests = nil
		got := runCLI(t, nil, append(strings.Fields("gateway "+tc.args), "--socket", a.Socket)...)
		if got.code != tc.code || strings.Join(strings.Fields(got.out), " ") != tc.out || !strings.Contains(got.err, tc.err) || !strings.Contains(strings.Join(a.Requests, ""), tc.sent) {
			t.Errorf("gateway %s: got %+v after %q", tc.args, got, a.Requests)
		}
	}
}

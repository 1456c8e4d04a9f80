package main

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"causeway/identity/pki"
)

// All three gateways have the same configuration. One listener has a wildcard
// ECDSA certificate and offers HTTP/2. Each route has a host name, and its own
// service with both HTTP/1.1 backends. X-Forwarded-For and -Proto are set.

func writeGatewayConfigs(dir string, routes int) error {
	chain, key, err := certificate()
	if err != nil {
		return err
	}
	var hosts strings.Builder
	for i := range routes {
		fmt.Fprintf(&hosts, "%s s%d\n", hostOf(i), i)
	}
	for name, content := range map[string]string{
		"pair.pem": chain + key, "hosts.map": hosts.String(),
		haproxyFile: haproxyGateway(dir, routes), nginxFile: nginxGateway(dir, routes), oursFile: oursGateway(chain, key, routes),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	return err
}

func hostOf(route int) string { return fmt.Sprintf("h%d.bench.test", route) }

func certificate() (chain, key string, err error) {
	pair, err := pki.SelfSigned(&x509.Certificate{
		DNSNames: []string{"*.bench.test"}, NotBefore: time.Now(), NotAfter: time.Now().Add(24 * time.Hour),
	})
	return string(pair.Cert), string(pair.Key), err
}

func haproxyGateway(dir string, routes int) string {
	var out strings.Builder
	fmt.Fprintf(&out, haproxyDefaults+`  balance roundrobin
frontend gateway
  bind %s ssl crt %[2]s/pair.pem alpn h2,http/1.1
  http-request set-header X-Forwarded-For %%[src]
  http-request set-header X-Forwarded-Proto https
  use_backend %%[req.hdr(host),lower,map_str(%[2]s/hosts.map)]
`, haproxyHTTP1, dir)
	for i := range routes {
		fmt.Fprintf(&out, "backend s%d\n  server a %s\n  server b %s\n", i, http1Backends[0], http1Backends[1])
	}
	return out.String()
}

func nginxGateway(dir string, routes int) string {
	var out strings.Builder
	fmt.Fprintf(&out, strings.ReplaceAll(nginxDefaults, "DIR", dir)+`  ssl_protocols TLSv1.2 TLSv1.3;
  ssl_certificate %[1]s/pair.pem;
  ssl_certificate_key %[1]s/pair.pem;
  server_names_hash_max_size 65536;
  server_names_hash_bucket_size 128;
  proxy_http_version 1.1;
  proxy_set_header Connection "";
  proxy_set_header Host $host;
  proxy_set_header X-Forwarded-For $remote_addr;
  proxy_set_header X-Forwarded-Proto https;
`, dir)
	for i := range routes {
		fmt.Fprintf(&out, "  upstream s%d { server %s; server %s; keepalive 128; keepalive_requests 1000000000; }\n", i, http1Backends[0], http1Backends[1])
		fmt.Fprintf(&out, "  server { listen %s ssl http2; server_name %s; location / { proxy_pass http://s%d; } }\n", nginxHTTP1, hostOf(i), i)
	}
	return out.String() + "}\n"
}

func oursGateway(chain, key string, routes int) string {
	const gateway, secret = `{"kind":"Gateway","namespace":"bench","name":"edge"}`, `{"kind":"Secret","namespace":"bench","name":"pair"}`
	var out strings.Builder
	out.WriteString(oursBegin)
	for i := range routes {
		name := fmt.Sprint("s", i)
		writeService(&out, name, "80", "http", http1Backends)
		fmt.Fprintf(&out, `,{"routing":{"route":{"id":{"kind":"HTTPRoute","namespace":"bench","name":%[1]q},`+
			`"parents":[{"listener":{"of":%s,"name":"https"},"hostnames":[%q]}],`+
			`"rules":[{"name":"0","matches":[{"path":"/","pathType":"prefix"}],"backends":[{"service":{"namespace":"bench","name":%[1]q},"port":"main","weight":1}]}]}}}`,
			name, gateway, hostOf(i))
		if i%250 == 249 { // An agent's lines have about 1,000 updates.
			out.WriteString("]\n[{}")
		}
	}
	fmt.Fprintf(&out, `,{"routing":{"certificate":{"id":%s,"chain":%q,"key":%q}}}`, secret, chain, key)
	fmt.Fprintf(&out, `,{"routing":{"listeners":{"id":%[1]s,"gateway":%[1]s,"listeners":[{"name":"https","protocol":"HTTPS","port":%s,"certificates":[%s]}]}}}`, gateway, port(oursHTTP1), secret)
	fmt.Fprintf(&out, `,{"routing":{"gateway":{"id":%s,"addresses":["127.0.0.1"],"ports":[{"protocol":"TCP","number":%s}]}}}`, gateway, port(oursHTTP1))
	return out.String() + oursEnd
}

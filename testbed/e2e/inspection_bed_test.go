package e2e

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"causeway/testbed/internal/host"
)

// signedPair is a certificate with its key and its own CA, in PEM form.
type signedPair struct{ ca, cert, key string }

func newSignedPair(t *testing.T, notAfter time.Time, names ...string) signedPair {
	t.Helper()
	caKey, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "CA " + rand.Text()}, NotAfter: time.Now().Add(time.Hour), NotBefore: time.Now().Add(-time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	caDER, err := x509.CreateCertificate(rand.Reader, ca, ca, caKey.Public(), caKey)
	if err != nil {
		t.Fatal(err)
	}
	ca, _ = x509.ParseCertificate(caDER)
	leaf, _ := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: names[0]}, DNSNames: names, NotBefore: ca.NotBefore, NotAfter: notAfter,
	}, ca, key.Public(), caKey)
	private, _ := x509.MarshalPKCS8PrivateKey(key)
	encode := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return signedPair{encode("CERTIFICATE", caDER), encode("CERTIFICATE", leaf), encode("PRIVATE KEY", private)}
}

// secret is the manifest of a Secret as cert-manager writes it.
func (p signedPair) secret(name string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: %s}, type: kubernetes.io/tls, stringData: {tls.crt: %q, tls.key: %q, ca.crt: %q}}", name, p.cert, p.key, p.ca)
}

func secretWith(name, item, value string) string {
	return fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: %s}, stringData: {%s: %q}}", name, item, value)
}

// serveOrigin serves HTTPS and gRPC's health service in a network namespace.
// Responses have the request's protocol and Authorization header.
func serveOrigin(t *testing.T, netns string, port uint16, p signedPair) {
	t.Helper()
	var l net.Listener
	pair, err := tls.X509KeyPair([]byte(p.cert), []byte(p.key))
	if err == nil {
		err = host.InNS(netns, func() (err error) {
			l, err = net.Listen("tcp", fmt.Sprint(":", port))
			return err
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	calls := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(calls, health.NewServer())
	s := &http.Server{
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}}, ErrorLog: log.New(io.Discard, "", 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
				calls.ServeHTTP(w, r)
			} else {
				fmt.Fprint(w, r.Proto, r.Header.Get("Authorization"))
			}
		}),
	}
	go s.ServeTLS(l, "", "")
	t.Cleanup(func() { s.Close() })
}

// httpsClient runs real clients in a pod. They connect to one address, whatever
// the name is, and verify the certificate against ca alone.
type httpsClient struct {
	t    *testing.T
	from *party
	to   netip.AddrPort
	name string
	ca   string
}

const pythonClient = `
import http.client, socket, ssl, sys
ca, name, ip, port, method, path = sys.argv[1:]
context = ssl.create_default_context(cafile=ca)
context.verify_flags |= ssl.VERIFY_X509_STRICT
c = http.client.HTTPSConnection(name, int(port))
c.sock = context.wrap_socket(socket.create_connection((ip, int(port))), server_hostname=name)
c.request(method, path)
r = c.getresponse()
print(r.read().decode().strip(), r.status)`

const nodeClient = `
const [ca, servername, host, port, method, path] = process.argv.slice(1);
require("https").request({ca: require("fs").readFileSync(ca), servername, host, port, method, path, headers: {host: servername}}, r => {
  let body = "";
  r.on("data", d => body += d).on("end", () => console.log(body.trim(), r.statusCode));
}).end();`

// run returns the body and status, or "failed: " and the client's output.
func (c httpsClient) run(program, method, path string) string {
	file := filepath.Join(c.t.TempDir(), "ca.crt")
	if err := os.WriteFile(file, []byte(c.ca), 0o600); err != nil {
		c.t.Fatal(err)
	}
	args := []string{file, c.name, c.to.Addr().String(), fmt.Sprint(c.to.Port()), method, path}
	args = map[string][]string{
		"python3": append([]string{"-c", pythonClient}, args...),
		"node":    append([]string{"-e", nodeClient}, args...),
		"curl": {"-sS", "--noproxy", "*", "--cacert", file, "--connect-to", "::" + c.to.String(), "-X", method, "-w", " %{http_code}",
			"https://" + c.name + path},
	}[program]
	ctx, cancel := context.WithTimeout(c.t.Context(), mayTake)
	defer cancel()
	var out []byte
	if err := host.InNS(c.from.netns, func() (err error) {
		out, err = exec.CommandContext(ctx, program, args...).CombinedOutput()
		return err
	}); err != nil {
		return fmt.Sprint("failed: ", err, ": ", string(out))
	}
	return strings.Join(strings.Fields(string(out)), " ")
}

// grpc returns the status codes of the health service's Check and List.
func (c httpsClient) grpc() string {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(c.ca))
	conn, err := grpc.NewClient("passthrough:///"+c.name, grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: roots})),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return c.from.dial("tcp", c.to, mayTake) }))
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(c.t.Context(), mayTake)
	defer cancel()
	_, errCheck := grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	_, errList := grpc_health_v1.NewHealthClient(conn).List(ctx, &grpc_health_v1.HealthListRequest{})
	return fmt.Sprint(status.Code(errCheck), " ", status.Code(errList))
}

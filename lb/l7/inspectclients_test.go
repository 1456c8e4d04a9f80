package l7

import (
	"bufio"
	"crypto/tls"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/policy"
	"causeway/policy/inspection"
	"causeway/policy/manifest"
)

// workDir runs programs in a temporary directory.
type workDir struct {
	t    *testing.T
	path string
}

func (d workDir) command(line string) *exec.Cmd {
	words := strings.Fields(line)
	cmd := exec.CommandContext(d.t.Context(), words[0], words[1:]...)
	cmd.Dir = d.path
	return cmd
}

func (d workDir) run(line string) string {
	d.t.Helper()
	out, err := d.command(line).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return string(out)
}

func (d workDir) read(name string) []byte {
	d.t.Helper()
	text, err := os.ReadFile(filepath.Join(d.path, name))
	if err != nil {
		d.t.Fatal(err)
	}
	return text
}

func (d workDir) write(name, text string) {
	d.t.Helper()
	if err := os.WriteFile(filepath.Join(d.path, name), []byte(text), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

// curl sends a request through the proxy, and returns the body and the status.
func (d workDir) curl(in *inspector, arguments string) string {
	d.t.Helper()
	return d.run("curl -q -sS -m 60 --noproxy * -w :%{http_code} --connect-to ::" + in.address + " " + arguments)
}

func respondOK(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }

// The tutorial keeps its Secrets in kube-system, and its certificate has no SAN.
func TestCiliumTLSTutorial(t *testing.T) {
	testenv.Tools(t, "curl", "openssl")
	module, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}",
		"github.com/cilium/cilium").Output()
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.YAMLToJSON(workDir{t, strings.TrimSpace(string(module))}.read(
		"examples/kubernetes-tls-inspection/l7-visibility-tls.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	document, err := manifest.Read("east", text)
	if err != nil {
		t.Fatal(err)
	}
	document.Namespace = "default"

	in := newInspector(t)
	dir := workDir{t, t.TempDir()}
	origin := newKeyPair(t, "origin", "httpbin.org")
	in.serve(respondOK, &tls.Config{Certificates: []tls.Certificate{origin.tls}})
	dir.run("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=internal -keyout ca.key -out ca.crt")
	dir.run("openssl req -newkey rsa:2048 -nodes -subj /CN=httpbin.org -keyout tls.key -out tls.csr")
	dir.run("openssl x509 -req -in tls.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out tls.crt")
	in.secrets["httpbin-tls-data"] = map[string][]byte{"tls.crt": dir.read("tls.crt"), "tls.key": dir.read("tls.key")}
	systemBundle := strings.Repeat(origin.Chain, 215<<10/len(origin.Chain))
	in.secrets["tls-orig-data"] = map[string][]byte{"ca.crt": []byte(systemBundle)}
	in.enforceDocument(&document, map[string]string{
		"io.kubernetes.pod.namespace": "default", "org": "empire", "class": "mediabot",
	})

	r, err := inspection.Provide(t.Context(), in, "node1", in.rules, inspection.Request{}, time.Now())
	if err != nil || len(r.Secrets) != 2 {
		t.Fatalf("got %v, %v; want two Secrets", r.Secrets, err)
	}
	_, spec, found := strings.Cut(r.Secrets[0].Problem, "with the spec ")
	in.grants = make([]inspection.Grant, 1)
	if err := yaml.UnmarshalStrict([]byte(spec), &in.grants[0]); err != nil || !found {
		t.Fatalf("%q does not contain a ReferenceGrant: %v", r.Secrets[0].Problem, err)
	}
	in.sendKeys()
	want(t, "with the suggested grant", dir.curl(in, "--cacert ca.crt https://httpbin.org/anything"), "ok:200")
}

func TestAllNamesAreInspected(t *testing.T) {
	testenv.Tools(t, "curl")
	in := newInspector(t)
	dir := workDir{t, t.TempDir()}
	origin := newKeyPair(t, "origin", "api.example", "shop.test", "pinned.example")
	in.serve(respondOK, &tls.Config{Certificates: []tls.Certificate{origin.tls}})
	in.secrets["origin-ca"] = map[string][]byte{"ca.crt": []byte(origin.Chain)}
	in.grants = []inspection.Grant{{
		From: []inspection.GrantEnd{{Group: "cilium.io", Kind: policy.KindCiliumClusterwide}},
		To:   []inspection.GrantEnd{{Kind: "Secret"}},
	}}
	body, err := yaml.YAMLToJSON([]byte("spec: {endpointSelector: {}, egress: [{toPorts: [" +
		port443 + "originatingTLS: {secret: {namespace: keys, name: origin-ca}}, " + onlyGET + "}, " +
		port443 + "serverNames: [pinned.example]}]}]}"))
	if err != nil {
		t.Fatal(err)
	}
	in.enforceDocument(&policy.Document{Kind: policy.KindCiliumClusterwide, Inspect: "all", Body: body},
		map[string]string{"io.kubernetes.pod.namespace": "shop"})
	in.sendKeys()

	dir.write("root.crt", in.root.Bundle())
	for _, name := range []string{"api.example", "shop.test"} {
		want(t, "GET "+name, dir.curl(in, "--cacert root.crt https://"+name), "ok:200")
		want(t, "DELETE "+name, dir.curl(in, "--cacert root.crt -o body -X DELETE https://"+name), ":403")
	}
	want(t, "an exempt name", send(t, clientOf(t, in.address, false, trusting(origin)),
		"DELETE https://pinned.example/").StatusCode, 200)
	_, err = in.handshake(in.trust("bank.example"))
	wantFailure(t, "a name that the origin cannot prove", err, "bad certificate")
	_, err = in.handshake(in.trust("192.0.2.1"))
	wantFailure(t, "no SNI", err, "remote error")
}

// renegotiatingOrigin asks for a client certificate only after it has read a request
// for /private, as Apache does. Go's server cannot renegotiate.
const renegotiatingOrigin = `
const fs = require('fs'), pem = name => fs.readFileSync(name);
const options = {cert: pem('tls.crt'), key: pem('tls.key'), ca: pem('clients.crt'), maxVersion: 'TLSv1.2'};
const server = require('https').createServer(options, (request, response) => {
  const respond = () => response.end(JSON.stringify({Client: request.socket.getPeerCertificate().subject?.CN}));
  if (request.url != '/private') return respond();
  request.socket.renegotiate({requestCert: true, rejectUnauthorized: false}, respond);
}).listen(0, '127.0.0.1', () => console.log('ACCEPT 127.0.0.1:' + server.address().port));
server.keepAliveTimeout = 0;
`

// inspectProgram runs an origin that prints its address as openssl s_server does.
func inspectProgram(t *testing.T, command string, clientCertificate bool) *inspector {
	testenv.Tools(t, strings.Fields(command)[0])
	in := newInspector(t)
	dir := workDir{t, t.TempDir()}
	origin := newKeyPair(t, "origin", "api.example")
	own := in.pair("origin-ca")
	if !clientCertificate {
		clear(in.secrets["origin-ca"])
	}
	in.secrets["origin-ca"]["ca.crt"] = []byte(origin.Chain)
	dir.write("tls.crt", origin.Chain)
	dir.write("tls.key", origin.Key)
	dir.write("clients.crt", own.Chain)
	dir.write("origin.cjs", renegotiatingOrigin)
	cmd := dir.command(command)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() }) // The test's context has ended it.
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if address, ok := strings.CutPrefix(lines.Text(), "ACCEPT "); ok {
			in.origin.Store(&address)
			return in
		}
	}
	t.Fatalf("%s printed no address", command)
	return nil
}

func TestOriginRenegotiatesForClientCertificate(t *testing.T) {
	in := inspectProgram(t, "node origin.cjs", true)
	in.enforce(toOrigin + onlyGET)
	c := in.connect(false, in.trust("api.example"))
	want(t, "before", send(t, c, getAPI).seen.Client, "")
	want(t, "renegotiated", send(t, c, "GET https://api.example/private").seen.Client, "origin-ca")
	want(t, "afterwards", send(t, c, getAPI).seen.Client, "origin-ca")
	want(t, "connections to the origin", in.dials.Load(), 1)
}

func TestOriginRenegotiatesForOptionalCertificate(t *testing.T) {
	in := inspectProgram(t, "node origin.cjs", false)
	in.enforce(toOrigin + onlyGET)
	c := in.connect(false, in.trust("api.example"))
	want(t, "status", send(t, c, "GET https://api.example/private").StatusCode, 200)
}

// s_server requests a renegotiation, and responds without reading the ClientHello.
func TestOriginThatAbandonsItsRenegotiationIsExplained(t *testing.T) {
	for _, certificate := range []bool{true, false} {
		in := inspectProgram(t, "openssl s_server -www -tls1_2 -accept 127.0.0.1:0 -cert tls.crt -key tls.key", certificate)
		details := in.details()
		in.enforce(toOrigin + onlyGET)
		get := func(path string) int {
			return send(t, in.connect(false, in.trust("api.example")), "GET https://api.example"+path).StatusCode
		}
		want(t, "/renegcert", get("/renegcert"), 502)
		const reason = "TLS renegotiation failed|api.example|the server requested a renegotiation and sent data"
		if got := testenv.Receive(t, "a record", details); !strings.HasPrefix(got, reason) {
			t.Errorf("got %q, want %q", got, reason)
		}
		want(t, "another path", get("/"), 200)
	}
}

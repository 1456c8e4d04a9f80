package main

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"golang.org/x/crypto/bcrypt"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/internal/wait"
)

// TestPushOfTheREADME compiles Causeway for two architectures.
// TestREADME in testbed/realnodes types the whole installation, for one.
func TestPushOfTheREADME(t *testing.T) {
	testenv.Release(t, testenv.Applications)
	r := startRegistry(t)
	r.login()
	r.checkPull(r.mustPush(""))
}

func TestPush(t *testing.T) {
	testenv.Release(t, testenv.Applications)
	r := startRegistry(t)
	if _, log, err := r.push(" -source ./missing"); err == nil || !strings.Contains(log, "UNAUTHORIZED") {
		t.Errorf("without credentials, want a rejection before the build, got %v:\n%s", err, log)
	}
	r.login()
	const small = " -source ./deploy/image/testdata/program"
	image := r.mustPush(small)
	r.checkPull(image)
	if again := r.mustPush(small); again != image {
		t.Errorf("the same source gives %s and %s", image, again)
	}
}

func TestDestinationNeedsARegistryAndATag(t *testing.T) {
	for image, valid := range map[string]bool{
		"registry.example.com:5000/causeway:v1": true, "docker.io/ann/causeway:v1": true,
		"causeway/clustermesh:v1": false, "registry.example.com:5000/causeway": false,
		"https://registry.example.com/causeway:v1": false,
	} {
		if _, err := parseDestination(image, false); (err == nil) != valid {
			t.Errorf("%s: error %v, want valid: %t", image, err, valid)
		}
	}
}

func TestPlainHTTPOnlyOnLoopback(t *testing.T) {
	transport := httpsOnly{http.NewFileTransportFS(fstest.MapFS{})} // It opens no socket.
	for url, allowed := range map[string]bool{
		"https://10.0.0.1": true, "http://localhost:5000": true, "http://[::1]:5000": true,
		"http://10.0.0.1": false, "http://registry.local": false,
	} {
		response, err := transport.RoundTrip(httptest.NewRequest(http.MethodGet, url+"/v2/", nil))
		if err == nil {
			response.Body.Close()
		}
		if (err == nil) != allowed {
			t.Errorf("%s: error %v, want allowed: %t", url, err, allowed)
		}
	}
}

// registry is a real registry on loopback that requires a password.
type registry struct {
	*testing.T
	address string
}

func startRegistry(t *testing.T) registry {
	testenv.Tools(t, "docker-registry", "skopeo")
	r := registry{t, port.Reserve(t)}
	dir := t.TempDir()
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	r.noError(err)
	r.noError(os.CopyFS(dir, fstest.MapFS{
		"config.json": {Data: []byte("{}")},
		"htpasswd":    {Data: fmt.Appendf(nil, "ann:%s\n", hash)},
		"registry.yaml": {Data: fmt.Appendf(nil, `{version: 0.1, http: {addr: %q},
  storage: {filesystem: {rootdirectory: %q}}, auth: {htpasswd: {realm: test, path: htpasswd}}}`, r.address, dir)},
	}))
	// Keep the clients away from the user's own credentials.
	t.Setenv("DOCKER_CONFIG", dir)
	t.Setenv("REGISTRY_AUTH_FILE", filepath.Join(dir, "config.json"))

	var log bytes.Buffer
	server := exec.CommandContext(t.Context(), "docker-registry", "serve", "registry.yaml")
	server.Dir = dir
	server.Stderr = &log
	server.Env = []string{} // It would read REGISTRY_AUTH_FILE as its own setting.
	r.noError(server.Start())
	t.Cleanup(func() {
		if err := server.Wait(); t.Failed() {
			t.Logf("the registry (%v):\n%s", err, &log)
		}
	})
	for began := time.Now(); ; {
		response, err := http.Get("http://" + r.address)
		if err == nil {
			response.Body.Close()
			return r
		}
		if time.Since(began) > time.Minute || !wait.Sleep(t.Context(), 50*time.Millisecond) {
			t.Fatal(err)
		}
	}
}

func (r registry) noError(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r registry) run(program string, args ...string) string {
	r.Helper()
	out, err := exec.CommandContext(r.Context(), program, args...).CombinedOutput()
	if err != nil {
		r.Fatalf("%s %s: %v\n%s", program, args, err, out)
	}
	return string(out)
}

func (r registry) login() {
	r.run("skopeo", "login", "--tls-verify=false", "-u", "ann", "-p", "secret", r.address)
}

var readmePush = regexp.MustCompile(`(?m)^    (IMAGE=\$\(.* )registry\.example\.com(/\S+)\)$`)

// push types the README's command with this registry, both architectures and more flags.
func (r registry) push(flags string) (image, log string, err error) {
	readme, err := os.ReadFile("../../README.md")
	r.noError(err)
	m := readmePush.FindStringSubmatch(string(readme))
	if m == nil {
		r.Fatalf("the README has no command like %s", readmePush)
	}
	flags += " -arch amd64,arm64"
	var stderr strings.Builder
	cmd := exec.CommandContext(r.Context(), "bash", "-ec", m[1]+r.address+m[2]+flags+`); printf %s "$IMAGE"`)
	cmd.Dir = "../.."
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	r.Log(&stderr)
	return string(out), stderr.String(), err
}

func (r registry) mustPush(flags string) string {
	image, log, err := r.push(flags)
	r.noError(err)
	if !strings.HasPrefix(image, r.address+"/causeway/clustermesh@sha256:") ||
		!strings.Contains(log, "clustermesh install --context CONTEXT --image "+image+"\n") {
		r.Fatalf("$IMAGE is %q, want a digest and its install command", image)
	}
	return image
}

// checkPull pulls each architecture, and runs the native one.
func (r registry) checkPull(image string) {
	for _, arch := range []string{"amd64", "arm64"} {
		root := r.TempDir()
		file := filepath.Join(root, "image.tar")
		binary := filepath.Join(root, program)
		r.run("skopeo", "--insecure-policy", "--override-arch", arch,
			"copy", "--src-tls-verify=false", "docker://"+image, "docker-archive:"+file)
		pulled, err := tarball.ImageFromPath(file, nil)
		r.noError(err)
		files := mutate.Extract(pulled)
		unpack(r.T, files, root)
		files.Close()
		for _, other := range []string{"amd64", "arm64"} {
			if err := checkBinary(binary, other); (err == nil) != (other == arch) {
				r.Errorf("the %s image, checked as %s: %v", arch, other, err)
			}
		}
		if arch == runtime.GOARCH && !strings.HasPrefix(r.run(binary, "version"), "clustermesh ") {
			r.Error("the pulled binary prints no version")
		}
	}
}

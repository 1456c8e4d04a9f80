package testbed

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"causeway/internal/buildflags"
	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// The test-bed's Kubernetes is built on first use from the module in
// testbed/thirdparty/kubernetes, and cached by a hash of its sources. The main module does
// not depend on it.

const (
	// kubernetesProgram is the multi-call binary with all Kubernetes components.
	kubernetesProgram = "kubernetes"
	// agnhostProgram is the workload of Kubernetes' e2e tests.
	agnhostProgram = "agnhost"
	// echoProgram is Gateway API's HTTP and gRPC echo server, a separate binary.
	echoProgram = "echo-basic"
	// conntrackProgram is the server of a Kubernetes network test. It sends packets
	// that belong to no connection.
	conntrackProgram = "regression-issue-74839"
	// networkSuite is the Ginkgo binary with Kubernetes' network tests.
	networkSuite = "signetwork"
	// conformanceSuite is the package of the MCS-API conformance tests, built as a
	// Ginkgo binary.
	conformanceSuite = "sigs.k8s.io/mcs-api/conformance"
	// kubernetesModule is the source directory, relative to this module's root.
	kubernetesModule = "testbed/thirdparty/kubernetes"
	// keepBuilds is the number of cached builds. Other checkouts share the cache.
	keepBuilds = 4
)

// kubernetesBuild holds the build settings.
type kubernetesBuild struct {
	source string // the directory of its module
	cache  string // the directory that has a subdirectory for each build
	tell   func(format string, args ...any)
}

// BuildKubernetes returns the path of the test-bed's Kubernetes binary. If
// necessary, it builds it from the checkout that contains the working
// directory, or waits for a concurrent build.
func BuildKubernetes(ctx context.Context, report func(Event)) (program string, err error) {
	k, err := newKubernetesBuild(progress(report))
	if err != nil {
		return "", err
	}
	return k.program(ctx)
}

// newKubernetesBuild finds the source, from the working directory upwards, and the user's cache.
func newKubernetesBuild(tell func(string, ...any)) (*kubernetesBuild, error) {
	wd, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	source, err := findKubernetesSource(wd)
	if err != nil {
		return nil, err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, fmt.Errorf("finding a cache directory for the Kubernetes binary: %w; set XDG_CACHE_HOME or HOME", err)
	}
	return &kubernetesBuild{source: source, cache: filepath.Join(cache, "causeway", "kubernetes"), tell: tell}, nil
}

var moduleLine = regexp.MustCompile(`(?m)^module causeway$`)

// findKubernetesSource looks for a checkout of Causeway in dir and above.
func findKubernetesSource(dir string) (string, error) {
	for d := dir; ; d = filepath.Dir(d) {
		mod, err := os.ReadFile(filepath.Join(d, "go.mod"))
		if err == nil && moduleLine.Match(mod) {
			return filepath.Join(d, kubernetesModule), nil
		}
		if d == filepath.Dir(d) {
			return "", fmt.Errorf("building Kubernetes needs Causeway's source, but %s is not in a checkout: run this command in one, or pass a prebuilt binary with --kubernetes-program", dir)
		}
	}
}

// program returns the binary's path, and builds it if necessary.
func (k *kubernetesBuild) program(ctx context.Context) (string, error) {
	key, err := k.key(ctx)
	if err != nil {
		return "", err
	}
	dir, err := k.cached(ctx, key, k.build)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, kubernetesProgram), nil
}

// cached returns the cache directory for key, which build creates if necessary.
func (k *kubernetesBuild) cached(ctx context.Context, key string, build func(ctx context.Context, dir string) error) (string, error) {
	if err := os.MkdirAll(k.cache, 0o755); err != nil {
		return "", err
	}
	lock, err := host.LockFile(ctx, filepath.Join(k.cache, "lock"), unix.LOCK_EX)
	if err != nil {
		return "", err
	}
	defer lock.Unlock()
	dir := filepath.Join(k.cache, key)
	now := time.Now()
	if err := os.Chtimes(dir, now, now); errors.Is(err, fs.ErrNotExist) {
		err = build(ctx, dir)
		if err != nil {
			return "", err
		}
	} else if err != nil {
		return "", err
	}
	return dir, removeOldBuilds(k.cache, keepBuilds)
}

// key hashes the build's inputs: the compiler, any further arguments of go build, and the
// module's files, which pin all dependencies.
func (k *kubernetesBuild) key(ctx context.Context, args ...string) (string, error) {
	compiler, err := k.goOutput(ctx, "env", "GOVERSION", "GOOS", "GOARCH")
	if err != nil {
		return "", err
	}
	sum := sha256.New()
	fmt.Fprintln(sum, compiler, k.flags(""))
	fmt.Fprint(sum, strings.Join(args, " "))
	err = fs.WalkDir(os.DirFS(k.source), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := os.ReadFile(filepath.Join(k.source, path))
		fmt.Fprintf(sum, "%s %d\n%s", path, len(content), content)
		return err
	})
	if err != nil {
		return "", fmt.Errorf("reading the source of Kubernetes: %w", err)
	}
	return hex.EncodeToString(sum.Sum(nil)[:8]), nil
}

// flags returns the go build flags, which stamp the Kubernetes version.
func (k *kubernetesBuild) flags(version string) []string {
	const stamped = "k8s.io/component-base/version"
	major, minor, _ := strings.Cut(strings.TrimPrefix(version, "v"), ".")
	minor, _, _ = strings.Cut(minor, ".")
	ldflags := []string{"-s", "-w"}
	for _, stamp := range [][2]string{{"gitVersion", version}, {"gitMajor", major}, {"gitMinor", minor}, {"gitTreeState", "archive"}} {
		ldflags = append(ldflags, "-X", stamped+"."+stamp[0]+"="+stamp[1])
	}
	return []string{"-trimpath", "-buildvcs=false", "-ldflags", strings.Join(ldflags, " ")}
}

// build builds into a directory beside dir, and renames that once it is complete.
func (k *kubernetesBuild) build(ctx context.Context, dir string) error {
	version, err := k.goOutput(ctx, "list", "-m", "-f", "{{.Version}}", "k8s.io/kubernetes")
	if err != nil {
		return err
	}
	k.tell("building Kubernetes %s from source (first use only; takes a few minutes)", version)
	part := dir + ".part"
	if err := os.RemoveAll(part); err != nil { // left by an interrupted build
		return err
	}
	defer os.RemoveAll(part)
	if err := os.Mkdir(part, 0o755); err != nil {
		return err
	}
	// The module's own programs, and those of its dependencies that its go.mod names as tools; then the tests among these.
	for _, step := range [][]string{
		{"build", ".", "./" + agnhostProgram, "./" + networkSuite, "tool"},
		{"test", "-vet=off", "-c", conformanceSuite},
	} {
		args := slices.Concat(step[:1], k.flags(version), []string{"-o", part + "/"}, step[1:])
		if _, err := k.goOutput(ctx, args...); err != nil {
			return fmt.Errorf("building Kubernetes: %w", err)
		}
	}
	if err := os.Rename(part, dir); err != nil {
		return err
	}
	k.tell("Kubernetes %s is built", version)
	return nil
}

// goOutput runs the go command in the module and returns its output.
func (k *kubernetesBuild) goOutput(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = k.source
	// Without cgo the binaries run in any root file system. The caller's workspace and
	// vendor settings must not apply. The flags share client-go with our own builds.
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "GOGC=400", "GOFLAGS="+buildflags.With("-mod=readonly"))
	var out, problems bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &problems
	// Kill the compilers together with the go command.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = execGrace
	err := cmd.Run()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return "", errors.New("building Kubernetes needs Go, but the go command was not found: install the version in go.mod, or pass a prebuilt binary with --kubernetes-program")
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	case err != nil:
		return "", fmt.Errorf("go %s in %s: %w: %s", args[0], k.source, err, strings.TrimSpace(problems.String()))
	}
	return strings.TrimSpace(out.String()), nil
}

// removeOldBuilds removes interrupted builds and the least recently used ones.
func removeOldBuilds(cache string, keep int) error {
	entries, err := os.ReadDir(cache)
	if err != nil {
		return err
	}
	type build struct {
		path string
		used time.Time
	}
	var builds []build
	for _, e := range entries {
		info, err := e.Info()
		if err != nil || !e.IsDir() {
			continue
		}
		builds = append(builds, build{filepath.Join(cache, e.Name()), info.ModTime()})
	}
	slices.SortFunc(builds, func(a, b build) int { return cmp.Compare(b.used.UnixNano(), a.used.UnixNano()) })
	var errs []error
	for _, b := range builds[min(keep, len(builds)):] {
		errs = append(errs, os.RemoveAll(b.path))
	}
	return errors.Join(errs...)
}

// installKubernetes installs the binary in the bed under each command name, along
// with the programs next to it. Of those, only agnhost is required.
func (b builder) installKubernetes(program string) error {
	if err := host.PlaceProgram(program, filepath.Join(b.binDir(), kubernetesProgram)); err != nil {
		return err
	}
	for _, name := range kubernetesNames {
		if err := os.Symlink(kubernetesProgram, filepath.Join(b.binDir(), name)); err != nil {
			return err
		}
	}
	if err := host.PlaceProgram(filepath.Join(filepath.Dir(program), agnhostProgram), filepath.Join(b.binDir(), agnhostProgram)); err != nil {
		return fmt.Errorf("%s must be in the same directory as %s, as it is after a build: %w", agnhostProgram, program, err)
	}
	for _, name := range append([]string{echoProgram, conntrackProgram, loopbackPlugin}, referencePlugins...) {
		err := host.PlaceProgram(filepath.Join(filepath.Dir(program), name), filepath.Join(b.binDir(), name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

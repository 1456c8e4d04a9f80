package kubeadm

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	debianSuite    = "trixie"
	debianPackages = "systemd,dbus,containerd,runc,containernetworking-plugins,iptables,nftables,iproute2," +
		"conntrack,ipset,procps,mount,curl,jq,busybox-static,docker-registry,dnsmasq-base,etcd-server"
	libraryDir = "/usr/lib/x86_64-linux-gnu"

	// templates/init.yaml names these too.
	coreDNSVersion = "1.8.4"
	etcdTag        = "3.5.16-0"

	// imageRevision must change with the code that builds the cached images.
	imageRevision = 1
)

// cache is the directory of what Prepare installs. The name of each entry
// depends on its inputs.
type cache string

func openCache() (cache, error) {
	dir, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	c := cache(filepath.Join(dir, "causeway", "nodes"))
	return c, os.MkdirAll(c.path("beds"), 0o700)
}

func (c cache) path(elements ...string) string {
	return filepath.Join(string(c), filepath.Join(elements...))
}

func (c cache) entry(kind string, inputs ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, inputs...))
	return c.path(fmt.Sprintf("%s-%x", kind, sum[:4]))
}

func (c cache) debian() string {
	return c.entry("debian", debianSuite, debianPackages)
}

func (c cache) kubernetes(version string) string {
	return c.entry("kubernetes-"+version, coreDNSVersion)
}

func (c cache) baseLayer() string {
	return c.entry("base", c.debian(), basePrograms, imageRevision)
}

func (c cache) imageStore(version string) string {
	return c.entry("images-"+version, c.baseLayer(), c.kubernetes(version))
}

// Lock waits for a named lock that all of the user's processes share. Closing
// the file releases it.
func Lock(name string) (*os.File, error) {
	c, err := openCache()
	if err != nil {
		return nil, err
	}
	file, err := os.Create(c.path(name + ".lock"))
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX); err != nil {
		file.Close()
		return nil, err
	}
	return file, nil
}

// Prepare installs what the nodes of a Kubernetes version need in the user's
// cache directory, unless it is there. It runs mmdebstrap and micromamba.
func Prepare(ctx context.Context, version string) error {
	if runtime.GOARCH != "amd64" || os.Geteuid() != 0 {
		return errors.New("real nodes need root on an amd64 machine")
	}
	if !validVersion.MatchString(version) {
		return fmt.Errorf("%q is not a Kubernetes version such as %s", version, Newest)
	}
	c, err := openCache()
	if err != nil {
		return err
	}
	lock, err := Lock("prepare")
	if err != nil {
		return err
	}
	defer lock.Close()

	entries := []struct {
		path  string
		build func(path string) error
	}{
		{c.kubernetes(version), func(dir string) error { return installKubernetes(ctx, dir, version) }},
		{c.debian(), func(dir string) error { return installDebian(ctx, dir) }},
		{c.baseLayer(), func(file string) error { return writeBaseLayer(ctx, file, c.debian()) }},
		{c.imageStore(version), func(dir string) error { return buildImageStore(ctx, dir, version) }},
	}
	for _, entry := range entries {
		if err := buildOnce(entry.path, entry.build); err != nil {
			return fmt.Errorf("preparing %s: %w", entry.path, err)
		}
	}
	return nil
}

// buildOnce creates a missing path, which appears only when it is complete.
func buildOnce(path string, build func(path string) error) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	fmt.Fprintln(os.Stderr, "preparing", path)

	partial := path + ".partial"
	if err := os.RemoveAll(partial); err != nil {
		return err
	}
	if err := build(partial); err != nil {
		return err
	}
	return os.Rename(partial, path)
}

func installKubernetes(ctx context.Context, dir, version string) error {
	if _, err := exec.LookPath("micromamba"); err != nil {
		return fmt.Errorf("%w: install it, since Kubernetes comes from conda-forge", err)
	}
	return run(ctx, "micromamba", "create", "--quiet", "--yes", "--prefix", dir,
		"--override-channels", "--channel", "conda-forge", "coredns="+coreDNSVersion,
		"kubernetes-server="+version, "kubernetes-node="+version, "kubernetes-client="+version)
}

func installDebian(ctx context.Context, dir string) error {
	if _, err := exec.LookPath("mmdebstrap"); err != nil {
		return fmt.Errorf("%w: run apt-get install mmdebstrap", err)
	}

	// In a mount namespace, an interrupted run cannot leave /dev or /sys mounted.
	args := []string{
		"--mount", "mmdebstrap", "--variant=essential", "--include=" + debianPackages,
		`--aptopt=Acquire::Retries "3"`, "--dpkgopt=force-unsafe-io", "--format=directory", debianSuite, dir,
	}

	// Prefer the machine's mirror. Without one, mmdebstrap has a default.
	mirrors, _ := Output(exec.CommandContext(ctx, "apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"))
	if mirror, _, _ := strings.Cut(mirrors, "\n"); mirror != "" {
		args = append(args, mirror)
	}
	return run(ctx, "unshare", args...)
}

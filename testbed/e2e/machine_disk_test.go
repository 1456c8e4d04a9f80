//go:build machine

package e2e

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"text/template"

	"causeway/testbed"
	"causeway/testbed/internal/host"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// Images that the machine's container runtime has from the start.
const (
	productImage = "registry.example.com/causeway/clustermesh:v1"
	toolsImage   = "registry.example.com/tools:v1"
)

// machineConfig holds the values for the templates in testdata/machine.
type machineConfig struct {
	Name                   string
	UnderlayMAC, PublicMAC string
	Underlay               netip.Prefix
	Public, Routers        []netip.Prefix
	Resolver, ClusterDNS   netip.Addr
	ClusterDomain          string
	PodCIDRs               string
	PauseImage             string
}

// machineDisk makes the disk of a machine that is a node as people set one up: a Debian with
// containerd, to which Kubernetes' programs and their configuration are added.
func machineDisk(t *testing.T, b *testbed.Bed, c *testbed.ClusterState, n testbed.NodeState, config machineConfig) (disk, root string) {
	t.Helper()
	base := os.Getenv("MACHINE_BASE")
	if base == "" {
		t.Fatal("MACHINE_BASE names no directory with a Debian: go tool task test:machine makes it")
	}
	dir := t.TempDir()
	root = filepath.Join(dir, "root")
	command(t, "cp", "-a", base, root)

	err := fs.WalkDir(os.DirFS("testdata/machine"), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := os.ReadFile(filepath.Join("testdata/machine", path))
		if err != nil {
			return err
		}
		file, err := template.New(path).Parse(string(text))
		if err != nil {
			return err
		}
		var out bytes.Buffer
		if err := file.Execute(&out, config); err != nil {
			return err
		}
		to := filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			return err
		}
		_ = os.Remove(to) // it may be a link to somewhere else
		return os.WriteFile(to, out.Bytes(), 0o644)
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := b.Internals().CertifyNode(c, &n); err != nil {
		t.Fatal(err)
	}
	bin := filepath.Join(root, "usr/local/bin")
	if err := b.Internals().BuildKubernetesCommands(t.Context(), bin, "k8s.io/kubernetes/cmd/kubelet", "k8s.io/kubernetes/cmd/kube-proxy"); err != nil {
		t.Fatal(err)
	}
	images := filepath.Join(root, "var/lib/images")
	if err := os.MkdirAll(images, 0o755); err != nil {
		t.Fatal(err)
	}
	command(t, "go", "-C", "../..", "run", "./deploy/image", "-output", filepath.Join(images, "causeway.tar"), "-tag", productImage)
	packages := filepath.Join(dir, "package")
	command(t, "go", "-C", "../../deploy/package", "build", "-o", packages, ".")
	command(t, "env", "-C", "../..", packages, "-output", filepath.Join(root, "root"), "-os", "linux", "-arch", "amd64")
	command(t, "sh", "-c", `dpkg -x "$0"/root/causeway_*_amd64.deb "$1" && mv "$1"/usr/bin/clustermesh "$2"`,
		root, filepath.Join(dir, "unpacked"), bin)
	spiffeApp := filepath.Join(dir, "spiffeapp")
	command(t, "env", "CGO_ENABLED=0", "go", "build", "-trimpath", "-o", spiffeApp, "causeway/testbed/spiffeapp")
	writeTools(t, filepath.Join(images, "tools.tar"), map[string]string{
		"agnhost": filepath.Join(b.BinDir(), "agnhost"), "bin/busybox": filepath.Join(root, "bin/busybox"),
		"bin/spiffeapp": spiffeApp,
	})
	cert := b.Internals().KubeletCert(c.Name, n.Name)
	for from, to := range map[string]string{
		b.Internals().KubernetesPKI(c.Name, "ca") + ".crt": "etc/kubernetes/ca.crt",
		cert + ".crt": "etc/kubernetes/kubelet.crt",
		cert + ".key": "etc/kubernetes/kubelet.key",
		b.Internals().KubeletKubeconfig(c.Name, n.Name): "etc/kubernetes/kubelet.kubeconfig",
		b.Internals().AdminKubeconfig(c.Name):           "etc/kubernetes/admin.kubeconfig",
	} {
		if err := host.PlaceProgram(from, filepath.Join(root, to)); err != nil {
			t.Fatal(err)
		}
	}
	// Runtimes have lo set up by a plugin, which Kubernetes' packages put here.
	command(t, "mkdir", "-p", filepath.Join(root, "opt/cni"), filepath.Join(root, "etc/cni/net.d"))
	command(t, "cp", "-a", filepath.Join(root, "usr/lib/cni"), filepath.Join(root, "opt/cni/bin"))
	command(t, "chroot", root, "systemctl", "enable", "systemd-networkd", "containerd", "kubelet", "kube-proxy", "shell")

	disk = filepath.Join(dir, "disk")
	command(t, "truncate", "-s", "8G", disk)
	command(t, "mke2fs", "-q", "-t", "ext4", "-d", root, disk)
	return disk, root
}

// writeTools writes an image with the programs that tests run in pods, by their
// paths in it, and a shell's commands.
func writeTools(t *testing.T, file string, programs map[string]string) {
	t.Helper()
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	add := func(h tar.Header, content []byte) {
		h.Size = int64(len(content))
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(content); err != nil {
			t.Fatal(err)
		}
	}
	add(tar.Header{Name: "bin/", Typeflag: tar.TypeDir, Mode: 0o755}, nil)
	add(tar.Header{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o777}, nil)
	for name, from := range programs {
		content, err := os.ReadFile(from)
		if err != nil {
			t.Fatal(err)
		}
		add(tar.Header{Name: name, Mode: 0o755}, content)
	}
	for applet := range strings.FieldsSeq("sh wget nslookup nsenter sleep hostname") {
		add(tar.Header{Name: "bin/" + applet, Typeflag: tar.TypeSymlink, Linkname: "busybox", Mode: 0o777}, nil)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	err := func() error {
		l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(layer.Bytes())), nil })
		if err != nil {
			return err
		}
		image, err := mutate.AppendLayers(empty.Image, l)
		if err != nil {
			return err
		}
		config, err := image.ConfigFile()
		if err != nil {
			return err
		}
		config = config.DeepCopy()
		config.OS = "linux"
		config.Architecture = "amd64"
		config.Config.Entrypoint = []string{"/agnhost"}
		config.Config.Cmd = []string{"pause"}
		config.Config.Env = []string{"PATH=/bin"}
		if image, err = mutate.ConfigFile(image, config); err != nil {
			return err
		}
		tag, err := name.NewTag(toolsImage)
		if err != nil {
			return err
		}
		return tarball.WriteToFile(file, tag, image)
	}()
	if err != nil {
		t.Fatal(fmt.Errorf("making the image of tools: %w", err))
	}
}

// command runs a program that has to succeed.
func command(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %s: %v: %s", name, strings.Join(args, " "), err, out)
	}
}

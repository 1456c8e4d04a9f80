package kubeadm

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	// WorkloadImage runs cmd/workload. Every node has it.
	WorkloadImage = "images.test/workload:1"
	// shopImage is what the examples use. The workload stands in for it.
	shopImage = "registry.k8s.io/e2e-test-images/agnhost:2.53"

	searchPath = "PATH=/usr/local/bin:/usr/sbin:/usr/bin"
)

// basePrograms are in every Image, with their libraries and BusyBox.
var basePrograms = []string{
	"/usr/bin/curl", "/usr/bin/ip", "/usr/sbin/conntrack", "/usr/sbin/ipset", "/usr/sbin/nft",
	"/usr/sbin/xtables-legacy-multi", "/usr/sbin/xtables-nft-multi",
}

// iptablesWrapper chooses the node's kind of iptables, as kube-proxy's image does. Every
// node has NAT rules for its resolver.
const iptablesWrapper = `#!/bin/sh
kind=nft
grep -qsx nat /proc/net/ip_tables_names && kind=legacy
exec "/usr/sbin/xtables-$kind-multi" "${0##*/}" "$@"
`

// Image is a container image that adds files to a layer of common tools.
type Image struct {
	Name       string
	Aliases    []string
	Entrypoint []string
	// Files maps paths in the image to files on the machine.
	Files map[string]string
}

// LoadImage builds an image and loads it on all nodes.
func (b *Bed) LoadImage(ctx context.Context, image Image) error {
	return b.loadImageOn(ctx, b.Nodes(), image)
}

func (b *Bed) loadImageOn(ctx context.Context, nodes []Node, image Image) error {
	base, err := os.ReadFile(b.cache.baseLayer())
	if err != nil {
		return err
	}
	saved, err := image.save(base)
	if err != nil {
		return fmt.Errorf("building the image %s: %w", image.Name, err)
	}
	return each(ctx, nodes, func(ctx context.Context, n Node) error {
		return n.importImage(ctx, bytes.NewReader(saved))
	})
}

// Load imports an image archive, like "kind load image-archive".
func (n Node) Load(ctx context.Context, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return n.importImage(ctx, file)
}

func (n Node) importImage(ctx context.Context, saved io.Reader) error {
	cmd := n.Command(ctx, "ctr", "--connect-timeout=2m", "--namespace=k8s.io", "images", "import", "-")
	cmd.Stdin = saved
	_, err := Output(cmd)
	return err
}

func (b *Bed) loadWorkload(ctx context.Context, nodes []Node) error {
	return b.loadImageOn(ctx, nodes, Image{
		Name:       WorkloadImage,
		Aliases:    []string{shopImage},
		Entrypoint: []string{"workload"},
		Files:      map[string]string{"usr/local/bin/workload": b.Path("bin/workload")},
	})
}

// save returns the image in the format of "docker save". go-containerregistry
// would compress the layers, which costs several CPU seconds for each.
func (i Image) save(base []byte) ([]byte, error) {
	files := newArchive()
	for _, name := range slices.Sorted(maps.Keys(i.Files)) {
		files.addFile(name, i.Files[name])
	}
	top, err := files.finish()
	if err != nil {
		return nil, err
	}

	type object = map[string]any
	digest := func(layer []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(layer)) }
	saved := newArchive()
	saved.add("base.tar", base)
	saved.add("top.tar", top)
	saved.addJSON("config.json", object{
		"architecture": "amd64",
		"os":           "linux",
		// A test machine has more memory to spare than CPU time.
		"config": object{"Entrypoint": i.Entrypoint, "Env": []string{searchPath, "GOGC=300"}},
		"rootfs": object{"type": "layers", "diff_ids": []string{digest(base), digest(top)}},
	})
	saved.addJSON("manifest.json", []object{{
		"Config":   "config.json",
		"RepoTags": append([]string{i.Name}, i.Aliases...),
		"Layers":   []string{"base.tar", "top.tar"},
	}})
	return saved.finish()
}

func writeBaseLayer(ctx context.Context, path, debian string) error {
	files, err := baseFiles(ctx, debian)
	if err != nil {
		return err
	}
	applets, err := Output(exec.CommandContext(ctx, filepath.Join(debian, "usr/bin/busybox"), "--list"))
	if err != nil {
		return err
	}

	layer := newArchive()
	layer.addDirectory("tmp", 0o1777)
	layer.addDirectory("run", 0o755)
	layer.addSymlink("var/run", "../run")
	for _, dir := range []string{"bin", "sbin", "lib", "lib64"} {
		layer.addSymlink(dir, "usr/"+dir)
	}
	for _, file := range files {
		layer.addFile(file, filepath.Join(debian, file))
	}
	for name := range strings.FieldsSeq(applets) {
		if !slices.Contains(files, "/usr/bin/"+name) {
			layer.addSymlink("usr/bin/"+name, "busybox")
		}
	}
	layer.add("usr/sbin/iptables-wrapper", []byte(iptablesWrapper))
	for _, name := range iptablesCommands {
		layer.addSymlink("usr/sbin/"+name, "iptables-wrapper")
	}

	content, err := layer.finish()
	if err != nil {
		return err
	}
	return os.WriteFile(path, content, 0o644)
}

var libraryPath = regexp.MustCompile(`/lib\S+`)

// baseFiles lists the files that the base layer takes from Debian.
func baseFiles(ctx context.Context, debian string) ([]string, error) {
	files := append([]string{"/usr/bin/busybox", "/etc/passwd", "/etc/group", "/etc/protocols"}, basePrograms...)

	linked, err := Output(exec.CommandContext(ctx, "chroot", append([]string{debian, "ldd"}, basePrograms...)...))
	if err != nil {
		return nil, err
	}
	for _, library := range libraryPath.FindAllString(linked, -1) {
		files = append(files, "/usr"+library)
	}

	// iptables loads its extensions at run time, and conda-forge's programs
	// are linked for a glibc that was split into more libraries.
	for _, pattern := range []string{"xtables/*", "libm.so.6", "libdl.so.2", "libpthread.so.0", "libresolv.so.2"} {
		matches, err := fs.Glob(os.DirFS(debian+libraryDir), pattern)
		if err != nil {
			return nil, err
		}
		for _, match := range matches {
			files = append(files, filepath.Join(libraryDir, match))
		}
	}
	slices.Sort(files)
	return slices.Compact(files), nil
}

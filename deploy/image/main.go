// Command image builds the clustermesh OCI image without a container engine, and
// saves or pushes it. The image contains only the static binary, without the test-bed,
// and the CNI plugin. The build is bit-for-bit reproducible.
package main

import (
	"archive/tar"
	"bytes"
	"cmp"
	"debug/elf"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"causeway/internal/buildflags"
	"causeway/internal/version"
)

const (
	program = "clustermesh"
	// plugin is the CNI plugin. Its package is beside that of the program, and so is its file.
	plugin = "causeway-cni"
)

// epoch is the timestamp of the image and its files.
var epoch = time.Unix(0, 0).UTC()

func main() {
	output := flag.String("output", "", "a new `DIRECTORY`, for an OCI layout of all architectures, or a FILE.tar for one, which \"ctr images import\" and \"docker load\" take")
	push := flag.String("push", "", "push to `REGISTRY/REPOSITORY:TAG` instead of writing -output")
	plainHTTP := flag.Bool("plain-http", false, "let -push use a registry without TLS")
	tag := flag.String("tag", "causeway/clustermesh:dev", "the image's `NAME` in FILE.tar")
	arch := flag.String("arch", "", "`ARCHITECTURES` (default: amd64,arm64 if -push builds the binary, otherwise this machine's)")
	source := flag.String("source", "./cmd/clustermesh", "the program's `PACKAGE`")
	binary := flag.String("binary", "", "a static binary `FILE` to pack as it is, with any causeway-cni beside it, for tests; the image's own omits the test-bed")
	release := flag.Bool("release", false, "build the release instead of a development version")
	flag.Parse()
	if (*output == "") == (*push == "") || flag.NArg() > 0 {
		fmt.Fprintln(os.Stderr, "image: specify either -push or -output, and no arguments")
		flag.Usage()
		os.Exit(2)
	}
	if *push != "" && *binary == "" {
		*arch = cmp.Or(*arch, "amd64,arm64")
	}
	c := contents{*source, *binary, *release, strings.Split(cmp.Or(*arch, runtime.GOARCH), ",")}
	var err error
	if *push != "" {
		err = c.publish(*push, *plainHTTP)
	} else {
		err = c.save(*output, *tag)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

// contents selects an image's binary: a file, or else a package to build.
type contents struct {
	source, binary string
	release        bool
	architectures  []string
}

func (c contents) version() string {
	if c.release {
		return version.Number
	}
	return version.Development
}

func (c contents) save(output, tag string) error {
	images, err := c.images()
	if err != nil {
		return err
	}
	digest, err := write(output, tag, c.architectures, images)
	if err != nil {
		return err
	}
	fmt.Println(digest)
	return nil
}

// publish prints only the image's name on stdout, for a shell to capture.
func (c contents) publish(tag string, plainHTTP bool) error {
	to, err := parseDestination(tag, plainHTTP)
	if err != nil {
		return err
	}
	if err := to.checkAccess(); err != nil {
		return err
	}
	images, err := c.images()
	if err != nil {
		return err
	}
	fmt.Fprintln(os.Stderr, "pushing", tag)
	image, err := to.push(indexOf(c.architectures, images))
	if err != nil {
		return err
	}
	fmt.Println(image)
	fmt.Fprintln(os.Stderr, "next: clustermesh install --context CONTEXT --image", image)
	return nil
}

// images returns an image for each architecture.
func (c contents) images() (map[string]v1.Image, error) {
	if c.binary != "" && len(c.architectures) != 1 {
		return nil, fmt.Errorf("-binary has one architecture, but -arch names %d", len(c.architectures))
	}
	work, err := os.MkdirTemp("", "causeway-image")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(work)
	images := map[string]v1.Image{}
	for _, arch := range c.architectures {
		file := filepath.Join(work, arch, program)
		if c.binary != "" {
			file, err = c.binary, checkBinary(c.binary, arch)
		} else {
			fmt.Fprintf(os.Stderr, "building for linux/%s\n", arch)
			err = c.build(arch, file)
		}
		if err != nil {
			return nil, err
		}
		if images[arch], err = pack(file, arch, c.version()); err != nil {
			return nil, err
		}
	}
	return images, nil
}

// build compiles the static binary for an architecture, and the plugin beside it.
func (c contents) build(arch, file string) error {
	if err := c.compile(c.source, arch, file); err != nil {
		return err
	}
	parent, _ := path.Split(c.source)
	return c.compile(parent+plugin, arch, pluginBeside(file))
}

func pluginBeside(file string) string { return filepath.Join(filepath.Dir(file), plugin) }

func (c contents) compile(source, arch, file string) error {
	ldflags := "-s -w"
	if c.release {
		ldflags += " " + version.ReleaseFlags
	}

	cmd := exec.Command("go", "build", "-trimpath", "-tags", buildflags.ImageTags, "-ldflags", ldflags, "-o", file, source)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+arch)
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("building %s for %s: %w", source, arch, err)
	}
	return checkBinary(file, arch)
}

var machines = map[string]elf.Machine{"amd64": elf.EM_X86_64, "arm64": elf.EM_AARCH64}

// checkBinary rejects a binary that would not run in an architecture's image.
func checkBinary(file, arch string) error {
	f, err := elf.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	if want, known := machines[arch]; known && f.Machine != want {
		return fmt.Errorf("%s is not built for %s: set -arch to its architecture", file, arch)
	}
	for _, p := range f.Progs {
		if p.Type == elf.PT_INTERP {
			return fmt.Errorf("%s is linked dynamically, but the image has no loader", file)
		}
	}
	return nil
}

// pack builds an image from a binary.
func pack(file, arch, version string) (v1.Image, error) {
	content, err := archive(file)
	if err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(content)), nil
	}, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	image := mutate.MediaType(mutate.ConfigMediaType(empty.Image, types.OCIConfigJSON), types.OCIManifestSchema1)
	image, err = mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: v1.Time{Time: epoch}, CreatedBy: program}})
	if err != nil {
		return nil, err
	}
	config, err := image.ConfigFile()
	if err != nil {
		return nil, err
	}
	config = config.DeepCopy()
	config.Created = v1.Time{Time: epoch}
	config.OS = "linux"
	config.Architecture = arch
	config.Config = v1.Config{
		Entrypoint: []string{"/" + program}, Env: []string{"PATH=/"}, WorkingDir: "/",
		Labels: map[string]string{
			"org.opencontainers.image.title":       "causeway",
			"org.opencontainers.image.version":     version,
			"org.opencontainers.image.description": "Causeway joins clusters into one network: agent, store, CNI plugin and command line",
		},
	}
	return mutate.ConfigFile(image, config)
}

// archive returns the root file system: the binary, the CNI plugin and
// /tmp. /var/run links to /run, because container runtimes refer to network
// namespaces under /var/run, while agents mount the node's /run.
func archive(file string) ([]byte, error) {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{program: content}

	// A binary that was given alone also serves as the plugin.
	pluginHeader := tar.Header{Name: plugin, Typeflag: tar.TypeSymlink, Linkname: program, Mode: 0o777}
	files[plugin], err = os.ReadFile(pluginBeside(file))
	if err == nil {
		pluginHeader = tar.Header{Name: plugin, Typeflag: tar.TypeReg, Mode: 0o755, Size: int64(len(files[plugin]))}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, h := range []tar.Header{
		{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777},
		{Name: "run/", Typeflag: tar.TypeDir, Mode: 0o755},
		{Name: "var/", Typeflag: tar.TypeDir, Mode: 0o755},
		{Name: "var/run", Typeflag: tar.TypeSymlink, Linkname: "../run", Mode: 0o777},
		{Name: program, Typeflag: tar.TypeReg, Mode: 0o755, Size: int64(len(content))},
		pluginHeader,
	} {
		h.ModTime = epoch
		h.Format = tar.FormatPAX
		if err := w.WriteHeader(&h); err != nil {
			return nil, err
		}
		if h.Typeflag != tar.TypeReg {
			continue
		}
		if _, err := w.Write(files[h.Name]); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// write saves the images and returns the digest.
func write(output, tag string, architectures []string, images map[string]v1.Image) (v1.Hash, error) {
	if filepath.Ext(output) == ".tar" {
		if len(architectures) != 1 {
			return v1.Hash{}, fmt.Errorf("%s holds one architecture: name a directory for %d", output, len(architectures))
		}
		ref, err := name.NewTag(tag)
		if err != nil {
			return v1.Hash{}, err
		}
		image := images[architectures[0]]
		if err := tarball.WriteToFile(output, ref, image); err != nil {
			return v1.Hash{}, err
		}
		return image.Digest()
	}
	if entries, err := os.ReadDir(output); err == nil && len(entries) > 0 {
		return v1.Hash{}, fmt.Errorf("%s exists and is not empty: specify a new directory", output)
	}
	index := indexOf(architectures, images)
	if _, err := layout.Write(output, index); err != nil {
		return v1.Hash{}, err
	}
	return index.Digest()
}

func indexOf(architectures []string, images map[string]v1.Image) v1.ImageIndex {
	index := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	for _, arch := range architectures {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add: images[arch], Platform: &v1.Platform{OS: "linux", Architecture: arch},
		})
	}
	return index
}

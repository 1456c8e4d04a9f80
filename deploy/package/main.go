// Command package builds a .deb, an .rpm and an archive of clustermesh for each
// architecture, with systemd units, a commented configuration and shell
// completions, and archives of the CLI for macOS and Windows. For a release, it
// adds the images, the chart and SBOMs. It is a separate module because
// nothing else needs its dependencies.
package main

import (
	"crypto/sha256"
	"embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

//go:embed files
var content embed.FS

const (
	program    = "clustermesh"
	plugin     = "causeway-cni" // Its package is beside that of the program.
	maintainer = "The Causeway authors <causeway@localhost>"
	summary    = "One network across many Kubernetes clusters, and the machines beside them"
)

// epoch is every file's timestamp, which makes the packages reproducible.
var epoch = time.Unix(0, 0).UTC()

func main() {
	output := flag.String("output", "dist", "the `DIRECTORY` for the packages")
	arch := flag.String("arch", "amd64,arm64", "`ARCHITECTURES`")
	systems := flag.String("os", strings.Join(allSystems, ","), "operating `SYSTEMS`")
	source := flag.String("source", "./cmd/clustermesh", "the program's `PACKAGE`")
	version := flag.String("version", "", "the packages' `VERSION` (default: what the program says of itself)")
	release := flag.Bool("release", false, "build the release, and add its images, chart and SBOMs")
	binary := flag.String("binary", "", "package this `FILE`, for one platform, instead of building the program")
	flag.Parse()
	if flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	p := &packer{output: *output, version: *version, release: *release, binary: *binary}
	if err := p.run(*source, strings.Split(*systems, ","), strings.Split(*arch, ",")); err != nil {
		fmt.Fprintln(os.Stderr, "package:", err)
		os.Exit(1)
	}
}

var allSystems = []string{"linux", "darwin", "windows"}

func (p *packer) run(source string, systems, architectures []string) error {
	if p.release && p.version != "" {
		return errors.New("a release has the version in internal/version: omit -version")
	}
	if p.binary != "" && (p.release || !slices.Equal(slices.Concat(systems, architectures), []string{runtime.GOOS, runtime.GOARCH})) {
		return errors.New("-binary needs this machine's -os and -arch, and excludes -release")
	}
	for _, system := range systems {
		if !slices.Contains(allSystems, system) {
			return fmt.Errorf("-os %q: must be one of %s", system, strings.Join(allSystems, ", "))
		}
	}
	work, err := os.MkdirTemp("", "causeway-package")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	hostBinary := filepath.Join(work, program)
	if err := p.build(source, runtime.GOOS, runtime.GOARCH, hostBinary); err != nil {
		return err
	}
	p.work = work
	if p.version == "" {
		if p.version, err = versionOf(hostBinary); err != nil {
			return err
		}
	}
	if p.release && !releaseVersion.MatchString(p.version) {
		return fmt.Errorf("%s reports version %s, which is not a release's: check internal/version", source, p.version)
	}
	if err := p.stageFiles(hostBinary); err != nil {
		return err
	}
	if err := os.MkdirAll(p.output, 0o755); err != nil {
		return err
	}
	for _, system := range systems {
		for _, arch := range architectures {
			binary := filepath.Join(work, system+"-"+arch)
			if err := p.build(source, system, arch, binary); err != nil {
				return err
			}
			if system == "linux" {
				parent, _ := path.Split(source)
				if err := p.build(parent+plugin, system, arch, pluginOf(binary)); err != nil {
					return err
				}
			}
			if err := p.pack(system, arch, binary); err != nil {
				return fmt.Errorf("%s/%s: %w", system, arch, err)
			}
			if p.release && system == "linux" {
				if err := p.packImage(source, arch); err != nil {
					return fmt.Errorf("%s/%s: %w", system, arch, err)
				}
			}
		}
	}
	if p.release {
		if err := p.packChart(chartSource); err != nil {
			return err
		}
	}
	return p.writeChecksums()
}

// pluginOf returns the file of the CNI plugin that is packaged with a binary.
func pluginOf(binary string) string { return binary + "-" + plugin }

// build compiles a static binary. A prebuilt one also serves as the plugin.
func (p *packer) build(source, system, arch, file string) error {
	if p.binary != "" {
		data, err := os.ReadFile(p.binary)
		return errors.Join(err, os.WriteFile(file, data, 0o755))
	}
	ldflags := "-s -w"
	if p.release {
		ldflags += " " + releaseFlags
	}
	// The tag omits the validators of Envoy's messages, which only tests call.
	cmd := exec.Command("go", "build", "-trimpath", "-tags", "disable_pgv", "-ldflags", ldflags, "-o", file, source)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+system, "GOARCH="+arch)
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("building %s for %s/%s: %w", source, system, arch, err)
	}
	return nil
}

var (
	versionWord = regexp.MustCompile(`^clustermesh v?(\S+) `)
	numbered    = regexp.MustCompile(`^[0-9]`)
)

// versionOf returns the binary's version in package syntax, starting with a digit.
func versionOf(file string) (string, error) {
	out, err := exec.Command(file, "version").Output()
	if err != nil {
		return "", fmt.Errorf("%s version: %w", program, err)
	}
	found := versionWord.FindSubmatch(out)
	if found == nil {
		return "", fmt.Errorf("%s version printed %q, which has no version: pass one with -version", program, out)
	}
	// dpkg and rpm sort "~" before the release, and reserve "-" for the revision.
	version := strings.ReplaceAll(strings.Trim(string(found[1]), "()"), "-", "~")
	if !numbered.MatchString(version) {
		version = "0.0.0~" + version
	}
	return version, nil
}

// packer builds the packages of one version.
type packer struct {
	work, output, version string
	release               bool
	binary                string         // prebuilt, or empty
	contents              files.Contents // all files except the binary
	checksums             []string       // lines
}

// entry is a packaged file, with its source, destination and mode.
type entry struct {
	from, to string
	mode     os.FileMode
	config   bool // users edit it, so upgrades preserve it
}

var entries = []entry{
	{"causeway-agent.service", "/usr/lib/systemd/system/causeway-agent.service", 0o644, false},
	{"causeway-drain.service", "/usr/lib/systemd/system/causeway-drain.service", 0o644, false},
	{"causeway-kvstore.service", "/usr/lib/systemd/system/causeway-kvstore.service", 0o644, false},
	{"agent.yaml", "/etc/causeway/agent.yaml", 0o600, true},
	{"kvstore.env", "/etc/causeway/kvstore.env", 0o600, true},
	{"bash", "/usr/share/bash-completion/completions/clustermesh", 0o644, false},
	{"zsh", "/usr/share/zsh/vendor-completions/_clustermesh", 0o644, false},
	{"fish", "/usr/share/fish/vendor_completions.d/clustermesh.fish", 0o644, false},
}

// stageFiles writes all files except the binary. It runs hostBinary to generate
// the shell completions.
func (p *packer) stageFiles(hostBinary string) error {
	list, err := content.ReadDir("files")
	if err != nil {
		return err
	}
	for _, f := range list {
		text, err := content.ReadFile("files/" + f.Name())
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(p.work, f.Name()), text, 0o644); err != nil {
			return err
		}
	}
	for _, shell := range []string{"bash", "zsh", "fish", "powershell"} {
		text, err := exec.Command(hostBinary, "completion", shell).Output()
		if err != nil {
			return fmt.Errorf("completions for %s: %w", shell, err)
		}
		if err := os.WriteFile(filepath.Join(p.work, shell), text, 0o644); err != nil {
			return err
		}
	}
	p.contents = files.Contents{{Destination: "/etc/causeway/pki", Type: files.TypeDir, FileInfo: &files.ContentFileInfo{Mode: 0o700, MTime: epoch}}}
	for _, e := range entries {
		kind := files.TypeFile
		if e.config {
			kind = files.TypeConfigNoReplace
		}
		p.contents = append(p.contents, &files.Content{
			Source: filepath.Join(p.work, e.from), Destination: e.to, Type: kind, FileInfo: &files.ContentFileInfo{Mode: e.mode, MTime: epoch},
		})
	}
	return nil
}

// pack builds the packages for one platform, and prints their names.
func (p *packer) pack(system, arch, binary string) error {
	if system == "linux" {
		if err := p.packLinux(arch, binary); err != nil {
			return err
		}
	}
	if p.release {
		if err := p.packSBOM(system, arch, binary); err != nil {
			return err
		}
	}
	dir := fmt.Sprintf("causeway_%s_%s_%s", p.version, system, arch)
	members := p.members(system, binary)
	if system == "windows" {
		return p.write(dir+".zip", func(w io.Writer) error { return writeZip(w, dir, members) })
	}
	return p.write(dir+".tar.gz", func(w io.Writer) error { return writeTar(w, dir, members) })
}

func (p *packer) packLinux(arch, binary string) error {
	for _, kind := range []string{"deb", "rpm"} {
		packager, err := nfpm.Get(kind)
		if err != nil {
			return err
		}
		info := nfpm.WithDefaults(&nfpm.Info{
			Name: "causeway", Arch: arch, Platform: "linux", Version: p.version, VersionSchema: "none", Section: "net", Priority: "optional",
			Maintainer: maintainer, Description: summary, MTime: epoch,
			Overridables: nfpm.Overridables{
				Contents: append(files.Contents{
					{Source: binary, Destination: "/usr/bin/" + program, FileInfo: &files.ContentFileInfo{Mode: 0o755, MTime: epoch}},
					{Source: pluginOf(binary), Destination: "/usr/bin/" + plugin, FileInfo: &files.ContentFileInfo{Mode: 0o755, MTime: epoch}},
				}, p.contents...),
				Scripts: nfpm.Scripts{
					PostInstall: filepath.Join(p.work, "postinstall.sh"), PreRemove: filepath.Join(p.work, "preremove.sh"),
					PostRemove: filepath.Join(p.work, "postremove.sh"),
				},
				RPM: nfpm.RPM{BuildHost: "localhost"},
			},
		})
		if err := nfpm.PrepareForPackager(info, kind); err != nil {
			return err
		}
		if err := p.write(packager.ConventionalFileName(info), func(w io.Writer) error { return packager.Package(info, w) }); err != nil {
			return fmt.Errorf("%s: %w", kind, err)
		}
	}
	return nil
}

func (p *packer) write(name string, fill func(io.Writer) error) (err error) {
	file := filepath.Join(p.output, name)
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	sum := sha256.New()
	if err := errors.Join(fill(io.MultiWriter(f, sum)), f.Close()); err != nil {
		return errors.Join(err, os.Remove(file))
	}
	p.checksums = append(p.checksums, fmt.Sprintf("%x  %s\n", sum.Sum(nil), name))
	fmt.Println(file)
	return nil
}

// writeChecksums lists this run's files in the format of sha256sum.
func (p *packer) writeChecksums() error {
	sums := strings.Join(p.checksums, "")
	return p.write(fmt.Sprintf("causeway_%s_checksums.txt", p.version), func(w io.Writer) error {
		_, err := io.WriteString(w, sums)
		return err
	})
}

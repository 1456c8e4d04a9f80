package main

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
)

// releaseFlags is version.ReleaseFlags, which this module cannot import. A release
// fails if they have no effect.
const releaseFlags = "-X causeway/internal/version.release=true"

const chartSource = "deploy/helm/causeway"

var (
	releaseVersion = regexp.MustCompile(`^\d+\.\d+\.\d+$`)
	chartVersions  = regexp.MustCompile(`(?m)^(version|appVersion): .*$`)
)

// packImage writes an image archive. The image has a binary of its own, without the
// test-bed.
func (p *packer) packImage(source, arch string) error {
	file := filepath.Join(p.work, "image.tar")
	cmd := exec.Command("go", "run", "./deploy/image", "-release", "-source", source, "-arch", arch,
		"-tag", "causeway/clustermesh:v"+p.version, "-output", file)
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("building the image: %w", err)
	}
	image, err := os.Open(file)
	if err != nil {
		return err
	}
	defer image.Close()
	return p.write(fmt.Sprintf("causeway_%s_image_%s.tar", p.version, arch), func(w io.Writer) error {
		_, err := io.Copy(w, image)
		return err
	})
}

// packChart is like "helm package", without timestamps.
func (p *packer) packChart(dir string) error {
	const metadata = "Chart.yaml"
	text, err := os.ReadFile(filepath.Join(dir, metadata))
	if err != nil {
		return fmt.Errorf("reading the chart; run this in the repository's root: %w", err)
	}
	text = chartVersions.ReplaceAllFunc(text, func(line []byte) []byte {
		if bytes.HasPrefix(line, []byte("app")) {
			return []byte("appVersion: v" + p.version)
		}
		return []byte("version: " + p.version)
	})
	members := []member{{metadata, filepath.Join(p.work, metadata), 0o644}}
	if err := os.WriteFile(members[0].from, text, 0o644); err != nil {
		return err
	}
	err = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && name != metadata {
			members = append(members, member{name, filepath.Join(dir, name), 0o644})
		}
		return err
	})
	if err != nil {
		return err
	}
	return p.write("causeway-"+p.version+".tgz", func(w io.Writer) error { return writeTar(w, "causeway", members) })
}

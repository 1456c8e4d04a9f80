package main

import (
	"archive/zip"
	"bytes"
	"debug/macho"
	"debug/pe"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestClientArchives(t *testing.T) {
	var dir string
	var sums [2][]byte
	for i := range sums {
		dir = t.TempDir()
		err := (&packer{output: dir, version: "1.2.0"}).run("./testdata/program", []string{"darwin", "windows"}, []string{"arm64"})
		if err == nil {
			sums[i], err = os.ReadFile(filepath.Join(dir, "causeway_1.2.0_checksums.txt"))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if !bytes.Equal(sums[0], sums[1]) || bytes.Count(sums[0], []byte("\n")) != 2 {
		t.Errorf("the checksums of two runs:\n%s\n%s", sums[0], sums[1])
	}
	t.Chdir(dir)
	out, err := exec.Command("sh", "-c", "sha256sum -c *checksums.txt && tar -xvzf causeway_1.2.0_darwin_arm64.tar.gz").CombinedOutput()
	if err != nil || strings.Contains(string(out), ".service") || !strings.Contains(string(out), "completions/zsh") {
		t.Fatalf("%v: %s", err, out)
	}
	mac, err := macho.Open("causeway_1.2.0_darwin_arm64/clustermesh")
	if err != nil {
		t.Fatal(err)
	}
	defer mac.Close()
	if mac.Cpu != macho.CpuArm64 {
		t.Errorf("the macOS binary is for %s", mac.Cpu)
	}
	zipped, err := zip.OpenReader("causeway_1.2.0_windows_arm64.zip")
	if err != nil {
		t.Fatal(err)
	}
	defer zipped.Close()
	exe, err := fs.ReadFile(zipped, "causeway_1.2.0_windows_arm64/clustermesh.exe")
	if err != nil {
		t.Fatal(err)
	}
	if win, err := pe.NewFile(bytes.NewReader(exe)); err != nil || win.Machine != pe.IMAGE_FILE_MACHINE_ARM64 {
		t.Errorf("the Windows binary is not for arm64: %v", err)
	}
}

func TestUnknownSystem(t *testing.T) {
	if err := (&packer{output: t.TempDir()}).run("./testdata/program", []string{"macos"}, []string{"arm64"}); err == nil || !strings.Contains(err.Error(), "darwin") {
		t.Errorf("got %v", err)
	}
}

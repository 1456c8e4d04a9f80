package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestPackages unpacks a package with dpkg, and an archive with tar.
func TestPackages(t *testing.T) {
	dir := t.TempDir()
	if err := (&packer{output: dir}).run("./testdata/program", []string{"linux"}, []string{"amd64", "arm64"}); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{
		"causeway_1.2.0~rc1_amd64.deb", "causeway_1.2.0~rc1_arm64.deb", "causeway-1.2.0~rc1-1.x86_64.rpm", "causeway-1.2.0~rc1-1.aarch64.rpm",
		"causeway_1.2.0~rc1_linux_amd64.tar.gz", "causeway_1.2.0~rc1_linux_arm64.tar.gz",
	} {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		}
	}
	if lead, err := os.ReadFile(filepath.Join(dir, "causeway-1.2.0~rc1-1.x86_64.rpm")); err != nil || !bytes.HasPrefix(lead, []byte{0xed, 0xab, 0xee, 0xdb}) {
		t.Errorf("not a valid RPM (%v)", err)
	}
	command := func(argv ...string) string {
		t.Helper()
		out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput()
		if err != nil {
			t.Fatalf("%q: %v: %s", argv, err, out)
		}
		return string(out)
	}
	deb := filepath.Join(dir, "causeway_1.2.0~rc1_amd64.deb")
	root := filepath.Join(dir, "root")
	command("dpkg-deb", "-x", deb, root)
	for name, want := range map[string]string{
		"usr/lib/systemd/system/causeway-agent.service":        "KillMode=process",
		"usr/lib/systemd/system/causeway-kvstore.service":      "$KVSTORE_ARGS",
		"etc/causeway/agent.yaml":                              "cluster: {name: east",
		"usr/share/bash-completion/completions/clustermesh":    "[completion bash]",
		"usr/share/zsh/vendor-completions/_clustermesh":        "[completion zsh]",
		"usr/share/fish/vendor_completions.d/clustermesh.fish": "[completion fish]",
	} {
		if text, err := os.ReadFile(filepath.Join(root, name)); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s: %v, %q", name, err, text)
		}
	}
	if out := command(filepath.Join(root, "usr/bin/clustermesh"), "version"); !strings.Contains(out, "v1.2.0-rc1") {
		t.Errorf("the binary printed %q", out)
	}
	if out := command(filepath.Join(root, "usr/bin/causeway-cni")); out != "plugin\n" {
		t.Errorf("the plugin printed %q", out)
	}
	if info := command("dpkg-deb", "-f", deb, "Package", "Version", "Architecture"); info != "Package: causeway\nVersion: 1.2.0~rc1\nArchitecture: amd64\n" {
		t.Errorf("the package's metadata is %q", info)
	}
	checkManual(t, filepath.Base(deb), root)
	control := filepath.Join(dir, "control")
	command("dpkg-deb", "-e", deb, control)
	if kept, err := os.ReadFile(filepath.Join(control, "conffiles")); err != nil || string(kept) != "/etc/causeway/agent.yaml\n/etc/causeway/kvstore.env\n" {
		t.Errorf("an upgrade keeps %q (%v)", kept, err)
	}
	if list := command("tar", "-tzf", filepath.Join(dir, "causeway_1.2.0~rc1_linux_arm64.tar.gz")); !strings.Contains(list, "/clustermesh\n") || !strings.Contains(list, "/completions/zsh\n") {
		t.Errorf("the archive has %s", list)
	}
}

// checkManual verifies that the manual's commands name the package's file, and a
// unit that can be enabled. TestMachine runs them in a VM.
func checkManual(t *testing.T, deb, root string) {
	t.Helper()
	page, err := os.ReadFile("../../docs/use/hosts.md")
	if err != nil {
		t.Fatal(err)
	}
	if install := "apt install ./" + strings.Replace(deb, "1.2.0~rc1", "VERSION", 1) + "\n"; !bytes.Contains(page, []byte(install)) {
		t.Errorf("the manual does not contain %q", install)
	}
	enable := regexp.MustCompile(`systemctl enable --now (\S+)`).FindSubmatch(page)
	if enable == nil {
		t.Fatal("the manual enables no unit")
	}
	unit, err := os.ReadFile(filepath.Join(root, "usr/lib/systemd/system", string(enable[1])+".service"))
	if err != nil || !bytes.Contains(unit, []byte("\nWantedBy=")) {
		t.Errorf("%s: %v, %q", enable[0], err, unit)
	}
}

// By default systemd gives up after five starts in ten seconds.
func TestUnitsHaveNoStartLimit(t *testing.T) {
	for _, name := range []string{"agent", "kvstore"} {
		text, err := os.ReadFile("files/causeway-" + name + ".service")
		if unit, _, _ := strings.Cut(string(text), "[Service]"); !strings.Contains(unit, "\nStartLimitIntervalSec=0\n") {
			t.Errorf("%s: [Unit] does not disable the start limit (%v)", name, err)
		}
	}
}

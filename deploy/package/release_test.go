package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestChartAndSBOM(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	p := &packer{work: t.TempDir(), output: t.TempDir(), version: "1.2.3"}
	if err := p.packChart(filepath.Join("../..", chartSource)); err != nil {
		t.Fatal(err)
	}
	chart, err := exec.Command("tar", "-xOf", filepath.Join(p.output, "causeway-1.2.3.tgz"),
		"causeway/Chart.yaml", "causeway/templates/_helpers.tpl").Output()
	for _, want := range []string{"\nversion: 1.2.3\n", "\nappVersion: v1.2.3\n", "\napiVersion: v2\n"} {
		if err != nil || !strings.Contains(string(chart), want) {
			t.Errorf("the chart lacks %q: %v", want, err)
		}
	}

	if err := p.packSBOM("linux", "amd64", self); err != nil {
		t.Fatal(err)
	}
	sbom, err := os.ReadFile(filepath.Join(p.output, "causeway_1.2.3_linux_amd64.cdx.json"))
	if err != nil || !strings.Contains(string(sbom), `"purl": "pkg:golang/stdlib@1.`) {
		t.Errorf("the SBOM lacks the standard library: %v\n%s", err, sbom)
	}
}

func TestReleaseRejectsOtherVersions(t *testing.T) {
	p := &packer{output: filepath.Join(t.TempDir(), "dist"), release: true}
	err := p.run("./testdata/program", []string{"linux"}, []string{"amd64"})
	if err == nil || !strings.Contains(err.Error(), "1.2.0~rc1") {
		t.Errorf("got %v, want the version rejected", err)
	}
	if _, err := os.Stat(p.output); err == nil {
		t.Error("a rejected release left files")
	}
}

package main

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"
)

// member is a file in an archive.
type member struct {
	name, from string
	mode       os.FileMode
}

// members returns the program and its completions. Linux also gets the CNI plugin,
// the units and the configuration.
func (p *packer) members(system, binary string) []member {
	if system == "windows" {
		return []member{{program + ".exe", binary, 0o755}, {"completions/" + program + ".ps1", filepath.Join(p.work, "powershell"), 0o644}}
	}
	all := []member{{program, binary, 0o755}}
	if system == "linux" {
		all = append(all, member{plugin, pluginOf(binary), 0o755})
	}
	for _, e := range entries {
		if strings.Contains(e.to, "complet") {
			all = append(all, member{"completions/" + e.from, filepath.Join(p.work, e.from), 0o644})
		} else if system == "linux" {
			all = append(all, member{path.Base(e.to), filepath.Join(p.work, e.from), 0o644})
		}
	}
	return all
}

func writeTar(w io.Writer, dir string, members []member) error {
	zipped := gzip.NewWriter(w)
	out := tar.NewWriter(zipped)
	for _, m := range members {
		text, err := os.ReadFile(m.from)
		if err != nil {
			return err
		}
		head := &tar.Header{Name: path.Join(dir, m.name), Mode: int64(m.mode), Size: int64(len(text)), ModTime: epoch, Format: tar.FormatPAX}
		if err := out.WriteHeader(head); err != nil {
			return err
		}
		if _, err := out.Write(text); err != nil {
			return err
		}
	}
	return errors.Join(out.Close(), zipped.Close())
}

// zipEpoch is the earliest time that the format can store in every time zone.
var zipEpoch = time.Date(1980, 1, 2, 0, 0, 0, 0, time.UTC)

func writeZip(w io.Writer, dir string, members []member) error {
	out := zip.NewWriter(w)
	for _, m := range members {
		text, err := os.ReadFile(m.from)
		if err != nil {
			return err
		}
		head := &zip.FileHeader{Name: path.Join(dir, m.name), Method: zip.Deflate, Modified: zipEpoch}
		head.SetMode(m.mode)
		f, err := out.CreateHeader(head)
		if err != nil {
			return err
		}
		if _, err := f.Write(text); err != nil {
			return err
		}
	}
	return out.Close()
}

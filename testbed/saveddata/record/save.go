package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/testbed/saveddata"
)

// settleTime covers the files that an agent writes some time after a change, which
// no command reports.
const settleTime = 15 * time.Second

// save writes what the release lists, and what it has stored.
func (b *bed) save(out string) {
	b.step(func() error {
		time.Sleep(settleTime)
		return nil
	})
	for _, name := range []string{"listed", "state", "pki", "backup.json"} {
		b.step(func() error { return os.RemoveAll(filepath.Join(out, name)) })
	}

	for name, command := range saveddata.Listings {
		if b.has(command) {
			b.step(func() error { return b.saveListing(command, filepath.Join(out, "listed", name+".json")) })
		}
	}
	if b.has("kvstore backup") {
		backup := b.east("kvstore backup -")
		b.step(func() error { return writeFile(filepath.Join(out, "backup.json"), []byte(backup)) })
	}
	b.step(func() error { return b.saveEtcd(filepath.Join(out, "etcd.json")) })

	// A running agent could replace a file during the copy.
	b.do("testbed kill agent " + saveddata.Place)
	for _, name := range []string{"state", "gossip.key", "agent.yaml"} {
		b.step(func() error { return copyFiles(b.path(saveddata.Node, name), filepath.Join(out, name)) })
	}
	b.step(func() error { return copyFiles(b.path("pki"), filepath.Join(out, "pki")) })
}

func (b *bed) saveListing(command, file string) error {
	// The drain is a problem for status, which then prints its result and fails.
	listing, err := b.run(b.ctx, "", saveddata.ListingArgs(b.dir, command)...)
	if !json.Valid(listing) {
		return cmp.Or(err, fmt.Errorf("clustermesh %s printed no JSON: %s", command, listing))
	}
	return writeFile(file, listing)
}

func (b *bed) saveEtcd(file string) error {
	text, err := os.ReadFile(b.path(saveddata.Node, "agent.yaml"))
	if err != nil {
		return err
	}
	var config struct {
		KVStore struct{ Endpoints []string }
		Gossip  struct{ Mesh string }
	}
	if err := yaml.Unmarshal(text, &config); err != nil {
		return err
	}

	ca, err := saveddata.ReadCA(b.path("pki"))
	if err != nil {
		return err
	}
	// The mesh has the test-bed's name, with which its network namespaces start.
	client, err := ca.DialEtcd(config.Gossip.Mesh+"-"+saveddata.Cluster+"-kvstore", config.KVStore.Endpoints)
	if err != nil {
		return err
	}
	defer client.Close()

	etcd, err := saveddata.DumpEtcd(b.ctx, client)
	if err != nil {
		return err
	}
	text, err = json.MarshalIndent(etcd, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(file, append(text, '\n'))
}

// copyFiles copies a file or a tree, without logs and sockets.
func copyFiles(from, to string) error {
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || strings.Contains(entry.Name(), "log") {
			return err
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return writeFile(to+strings.TrimPrefix(path, from), data)
	})
}

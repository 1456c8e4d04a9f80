// Package saveddata tests that this version opens the data of every release. The
// data is in internal/upgrade/testdata, whose README.md lists the files.
//
// The command in the directory record writes that data. This package has what the
// command and the tests share: the formats of the files, and the CLI's listings.
package saveddata

import (
	"os"
	"path/filepath"
	"strings"
)

// The saved cluster, and its node.
const (
	Cluster = "east"
	Node    = "node1"
	Place   = Cluster + "/" + Node
)

// BedDir returns the directory of a release's test-bed. The tests use the same one
// as the recorder, because the names of the mesh and of its trust domains derive
// from it.
func BedDir(version string) string {
	return filepath.Join("/run", "causeway-saved-"+version)
}

// Listings are the commands whose JSON output is saved, by the name of the file.
var Listings = map[string]string{
	"status":      "status",
	"services":    "service list",
	"exposed":     "service exposed",
	"endpoints":   "endpoint list",
	"identities":  "identity list",
	"policies":    "policy status",
	"peers":       "peers",
	"relays":      "hub list",
	"tokens":      "token list",
	"gateways":    "gateway list",
	"credentials": "node credentials",
	"keyring":     "keyring list",
	"svids":       "svid list",
	"global-dns":  "global-dns list",
}

// ListingArgs returns the arguments that run one of [Listings] in a test-bed.
func ListingArgs(dir, command string) []string {
	args := strings.Fields(command + " -o json")

	// With node credentials, only the CA holder knows the tokens.
	holder := filepath.Join(dir, Cluster, "kvstore", "admin.sock")
	if _, err := os.Stat(holder); err == nil && command == Listings["tokens"] {
		return append(args, "--socket", holder)
	}
	return append(args, "--dir", dir, "--node", Place)
}

// Package clustername derives a cluster's default name from a kubeconfig context.
package clustername

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"causeway/internal/validate"
)

// Of returns the default cluster name for a kubeconfig context. For
// the contexts that aws, eksctl and gcloud write, it is the name of the cloud's
// cluster. The location and then the account are appended if that distinguishes
// it from a cluster of the other contexts. managed reports whether the context
// has one of these forms.
func Of(context string, all []string) (name string, managed bool) {
	own, managed := parseContext(context)
	if !managed {
		// AKS uses the cluster's name, which may have capitals and underscores.
		if name := strings.ReplaceAll(strings.ToLower(context), "_", "-"); validate.Name("", name) == nil {
			return name, false
		}
		return context, false
	}
	var needsLocation, needsAccount bool
	for _, context := range all {
		other, ok := parseContext(context)
		switch {
		case !ok || dnsLabel(other.name) != dnsLabel(own.name):
		case other.location != own.location:
			needsLocation = true
		case other.account != own.account && other.account != "" && own.account != "":
			needsAccount = true
		}
	}
	name = own.name
	if needsLocation {
		name += "-" + own.location
	}
	if needsAccount {
		name += "-" + own.account
	}
	return dnsLabel(name), true
}

// cloudCluster identifies a managed cluster. eksctl's contexts have no account.
type cloudCluster struct{ name, location, account string }

func parseContext(context string) (cloudCluster, bool) {
	// arn:PARTITION:eks:REGION:ACCOUNT:cluster/NAME
	if f := strings.Split(context, ":"); len(f) == 6 && f[0] == "arn" && f[2] == "eks" {
		name, ok := strings.CutPrefix(f[5], "cluster/")
		return cloudCluster{name, f[3], f[4]}, ok
	}
	// USER@NAME.REGION.eksctl.io, where USER may be an email address
	if f := strings.Split(context[strings.LastIndexByte(context, '@')+1:], "."); len(f) == 4 &&
		f[2] == "eksctl" && f[3] == "io" {
		return cloudCluster{name: f[0], location: f[1]}, true
	}
	// gke_PROJECT_LOCATION_NAME
	if f := strings.Split(context, "_"); len(f) == 4 && (f[0] == "gke" || f[0] == "connectgateway") {
		return cloudCluster{f[3], f[2], f[1]}, true
	}
	return cloudCluster{}, false
}

// dnsLabel converts a name to a DNS label. One that is too long ends in a hash.
func dnsLabel(name string) string {
	const maxLength, hashLength = 63, 8
	label := strings.Join(strings.FieldsFunc(strings.ToLower(name), func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < '0' || r > '9')
	}), "-")
	if len(label) <= maxLength {
		return label
	}
	return fmt.Sprintf("%s-%x", label[:maxLength-hashLength-1], sha256.Sum256([]byte(name)))[:maxLength]
}

package install

import "regexp"

const (
	// sharedAuthorityVolume gives agents' init containers the CA key. It exists only
	// with shared credentials.
	sharedAuthorityVolume = "shared-authority"
	externalIssuerFlag    = "--external-issuer"
	sharedAuthorityFlag   = "--authority=" + authorityDir
)

// credentials selects the credential modes that the objects support. A chart
// has both.
type credentials struct{ shared, perNode bool }

func (c credentials) storeArgs() []string {
	if !c.perNode {
		return nil
	}
	return []string{NodeCredentialsFlag, externalIssuerFlag}
}

func (c credentials) prepareArgs() (args []string) {
	if c.perNode {
		args = append(args, NodeCredentialsFlag)
	}
	if c.shared {
		args = append(args, sharedAuthorityFlag)
	}
	return args
}

func (o *Options) credentialsArgs() []string {
	if !o.NodeCredentials {
		return nil
	}
	return []string{NodeCredentialsFlag}
}

const (
	// nodeCredentialsEnabled is false if "helm upgrade --reuse-values" has no such value.
	nodeCredentialsEnabled = ".Values.nodeCredentials"
	// credentialsTemplate is credentialsArgs as a template.
	credentialsTemplate = `{{ if ` + nodeCredentialsEnabled + ` }} ` + NodeCredentialsFlag + `{{ end }}`
)

func credentialsReplacements() []replacement {
	when := func(condition, lines string) replacement {
		return replacement{regexp.MustCompile(`(?m)^( *)` + lines), "$1{{- if " + condition + " }}\n$0$1{{- end }}\n"}
	}
	const shared = "not " + nodeCredentialsEnabled
	return []replacement{
		when(nodeCredentialsEnabled, `- `+NodeCredentialsFlag+`\n(?: *- `+externalIssuerFlag+`\n)?`),
		when(shared, `- `+sharedAuthorityFlag+`\n`),
		when(shared, `- mountPath: `+authorityDir+`\n *name: `+sharedAuthorityVolume+`\n.*\n`),
		when(shared, `- name: `+sharedAuthorityVolume+`\n(?:.*\n){3}`),
	}
}

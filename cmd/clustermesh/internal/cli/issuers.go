package cli

import "github.com/spf13/pflag"

const issuerURLHelp = "cert-manager:KIND/NAME or vault://HOST:PORT/MOUNT?OPTIONS"

// AddIssuerFlags adds the flags that install, upgrade and the controller share.
func AddIssuerFlags(flags *pflag.FlagSet, workloadIssuer, inspectionIssuer, inspectionSecret *string) {
	flags.StringVar(workloadIssuer, "workload-ca-issuer", "",
		"`URL` of the CA that signs a short-lived workload CA: "+issuerURLHelp)
	flags.StringVar(inspectionIssuer, "inspection-ca-issuer", "",
		"`URL` of the CA that signs a short-lived CA for TLS inspection, as for --workload-ca-issuer")
	flags.StringVar(inspectionSecret, "inspection-ca-secret", "",
		"`NAME` of a Secret in Causeway's namespace with the CA for TLS inspection (default: a generated root)")
}

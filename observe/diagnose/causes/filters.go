package causes

import "fmt"

// filterFixes has the reasons with which the filters of a listener, a route or a
// Service reject traffic as they were configured to.
var filterFixes = map[string]string{
	"rate limited":                 "raise the rate limit or its burst, or exempt the client",
	"too many connections":         "raise the connection limit, exempt the client, or make it reuse its connections",
	"too many concurrent requests": "raise the limit of concurrent requests, or exempt the client",
	"client certificate required":  "give the client a certificate, and connect to a gateway over HTTPS",
	"client certificate rejected":  "check the certificate's expiry, issuer and names against the CAs and the CRL",
	"access control needs HTTP":    "send plain HTTP to the port, or remove its access control",
	"direct response":              "remove the direct response, or repair the policy whose status says that it is closed",
}

func rejectedByFilter(a *attempt) finding {
	reason := a.reason()
	f := like(ProxyRejected, independent, reason, func(f *finding) (string, string) {
		return fmt.Sprintf("a filter on the way to %s rejects %s from %s: %s",
			f.target, f.each(requestText), f.clients(), reason), "if that is not intended, " + filterFixes[reason]
	})
	f.configured = true
	return f
}

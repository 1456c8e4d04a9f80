package lb

import "testing"

func TestCheckExternalCIDRs(t *testing.T) {
	for list, valid := range map[string]bool{
		"10.0.0.0/8 0.0.0.0/0 ::/0 fd00::/8 100.64.0.0/10 192.0.2.7/32":                      true,
		"10.0.0.1/8 127.0.0.0/8 169.254.0.0/16 fe80::/10 ::1/128 ::ffff:0:0/96 64:ff9b::/96": false,
		"fd00:ec2::/64 fd20:ce::/64 224.0.0.0/4 198.19.240.0/24":                             false,
	} {
		cidrs := mustPrefixes(list)
		for i := range cidrs {
			if err := CheckExternalCIDRs(cidrs[i : i+1]); (err == nil) != valid {
				t.Errorf("%s: %v", cidrs[i], err)
			}
		}
	}
}

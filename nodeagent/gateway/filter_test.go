package gateway

import (
	"net/netip"
	"testing"
)

// The filter is a function: this test sends nothing.
func TestAllowed(t *testing.T) {
	remote := func(a netip.Addr) bool { return a != netip.MustParseAddr("192.0.2.1") }
	for _, c := range []struct {
		rule, to string
		want     bool
	}{
		{"0.0.0.0/0", "192.0.2.2:80", true},
		{"0.0.0.0/0", "192.0.2.1:2379", false},
		{"0.0.0.0/0", "[::ffff:192.0.2.1]:2379", false},
		{"0.0.0.0/0", "169.254.7.7:80", false},
		{"0.0.0.0/0", "127.0.0.1:80", false},
		{"0.0.0.0/0", "0.0.0.0:80", false},
		{"0.0.0.0/0", "0.1.2.3:80", false},
		{"0.0.0.0/0", "224.0.0.1:80", false},
		{"0.0.0.0/0", "255.255.255.255:80", false},
		{"169.254.0.0/16", "169.254.7.7:80", false},
		{"169.254.7.7", "169.254.7.7:80", true},
		{"192.0.2.1:3128", "192.0.2.1:3128", true},
		{"192.0.2.1:3128", "192.0.2.1:2379", false},
		{"127.0.0.1", "127.0.0.1:80", false},
		{" 192.0.2.0/25 ", "192.0.2.200:80", false},
	} {
		rule, err := ParseRule(c.rule)
		to := netip.MustParseAddrPort(c.to)
		if got := Allowed([]Rule{rule}, to, remote); got != c.want || err != nil || Allowed(nil, to, remote) {
			t.Errorf("rule %s allows %s: %t, %v; want %t, and false without rules", c.rule, c.to, got, err, c.want)
		}
	}
}

func TestSite_RefusesWhatItCannotRead(t *testing.T) {
	for _, text := range []string{"", "example.org", "::/0", "10.0.0.1/8", "10.0.0.1:", "10.0.0.1:0", "10.0.0.1:65536"} {
		if (Site{NATAllow: []string{text}}).Validate() == nil {
			t.Errorf("rule %q was accepted", text)
		}
	}
	if (Site{ForwardAddress: "localhost:80"}).Validate() == nil {
		t.Error("a forward_address with a port was accepted")
	}
}

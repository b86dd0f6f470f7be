package guestagent

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"strings"
	"testing"
)

// deaf is a connection that discards what is sent.
type deaf struct{ net.Conn }

func (deaf) Write(p []byte) (int, error) { return len(p), nil }

func TestCall_NamesTheRemedy(t *testing.T) {
	for _, c := range []struct{ command, refusal, ending string }{
		{"guest-exec", "Command guest-exec has been disabled: the command is not allowed", "/etc/sysconfig/qemu-ga)"},
		{"guest-exec", "Command guest-exec has been disabled: the agent is in frozen state", "frozen state"},
		{"guest-set-time", "this feature or command is not currently supported", "/sbin/hwclock in the guest"},
	} {
		answer := fmt.Appendf(nil, "{\"error\": {\"desc\": %q}}\n", c.refusal)
		err := (&client{conn: deaf{}, r: bufio.NewReader(bytes.NewReader(answer))}).call(c.command, nil, nil)
		if err == nil || !strings.HasSuffix(err.Error(), c.ending) {
			t.Errorf("%v, want %q at its end", err, c.ending)
		}
	}
}

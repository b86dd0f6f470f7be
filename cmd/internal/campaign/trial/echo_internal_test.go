package trial

import (
	"strings"
	"testing"
)

func TestEchoes_LeaveOnlyTheOutput(t *testing.T) {
	long := "test " + strings.Repeat("x", 160) + " && echo DONE"
	for name, c := range map[string]struct{ typed, console, want string }{
		"of a terminal":        {"echo hi", "echo hi\nhi", "|hi"},
		"of cat":               {"hi", "hi\nhi", "|hi"},
		"typed ahead":          {"echo hi", "echo hi\n# echo hi\nhi", "||hi"},
		"typed twice":          {"ping\nping", "# ping\n# ping\ngot ping", "||got ping"},
		"after half a line":    {"echo hi", "BUG: lostecho hi", "BUG: lost"},
		"with a redirection":   {"cat > go\ngo", "cat > go\ngo\ngo", "||go"},
		"broken by BusyBox":    {long, "# " + long[:78] + "\nlog\n" + long[78:158] + "\n" + long[158:], "|log||"},
		"after an old prompt":  {long, long[:76] + "\n" + long[76:156] + "\n" + long[156:] + "\nDONE", "|||DONE"},
		"wrapped by readline":  {long, "$ " + long[:78] + " \r" + long[78:] + "\nDONE", "|DONE"},
		"torn by a program":    {"audit || echo BAD", "# audone\nditdone\n || echo BAD\nBAD", "# audone|ditdone||BAD"},
		"torn at its end":      {"echo BAD", "echo BADdone\n\nBAD", "done||BAD"},
		"turned off":           {"audit || echo BAD", "audit begins\nBAD", "audit begins|BAD"},
		"without any keyboard": {"", "# \n\nhi", "# ||hi"},
	} {
		var keys keyboard
		var got []string
		seen := keys.echoesAfter(keys.add(c.typed))
		for line := range strings.SplitSeq(c.console, "\n") {
			output, _ := seen.strip(line)
			got = append(got, output)
		}
		if strings.Join(got, "|") != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

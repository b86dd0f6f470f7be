package typed

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// maxHostBytes bounds an element of a list of hosts. A DNS name has at most 253 bytes.
const maxHostBytes = 1024

var (
	// rangesForm does not match an IPv6 address in brackets, which has colons.
	rangesForm = regexp.MustCompile(`\[[^\[\]:]*\]`)
	rangeForm  = regexp.MustCompile(`^([0-9]{1,9})(?:-([0-9]{1,9}))?$`)
)

// Hosts expands a list of at most limit hosts in Slurm's notation: cn[001-004,007],login1. Commas or
// spaces separate the elements. An element may have several ranges and a port. An element that begins
// with unix: is the path of a socket, and ends only at a comma.
func Hosts(s string, limit int) ([]string, error) {
	var hosts []string
	for rest := s; ; {
		var element string
		if element, rest = nextHost(rest); element == "" {
			return hosts, nil
		}
		if strings.HasPrefix(element, "unix:") {
			hosts = append(hosts, element)
			continue
		}
		if len(element) > maxHostBytes || strings.Count(element, "[") != strings.Count(element, "]") {
			return nil, notHosts(s)
		}
		names, err := expandRanges(element, limit-len(hosts))
		if err != nil {
			return nil, err
		}
		if hosts = append(hosts, names...); len(hosts) > limit {
			return nil, fmt.Errorf("%s has more than %d names", quote(s), limit)
		}
	}
}

// nextHost returns the first element of a list, or "" if there is none.
func nextHost(list string) (element, rest string) {
	separates := func(r rune) bool { return r == ',' || blank(r) }
	if list = strings.TrimLeftFunc(list, separates); strings.HasPrefix(list, "unix:") {
		element, rest, _ = strings.Cut(list, ",")
		return strings.TrimRightFunc(element, blank), rest
	}
	depth := 0
	for i, r := range list {
		switch {
		case r == '[':
			depth++
		case r == ']':
			depth--
		case depth == 0 && separates(r):
			return list[:i], list[i:]
		}
	}
	return list, ""
}

func notHosts(s string) error {
	return fmt.Errorf("%s is not a list of names (such as cn[001-004,007])", quote(s))
}

// expandRanges returns the names that one element stands for. It stops once there are more than room.
func expandRanges(element string, room int) ([]string, error) {
	at := rangesForm.FindStringIndex(element)
	if at == nil {
		return []string{element}, nil
	}
	tails, err := expandRanges(element[at[1]:], room)
	if err != nil {
		return nil, notHosts(element)
	}
	if len(tails) > room {
		return tails, nil
	}
	var names []string
	for part := range strings.SplitSeq(element[at[0]+1:at[1]-1], ",") {
		m := rangeForm.FindStringSubmatch(strings.TrimSpace(part))
		if m == nil {
			return nil, notHosts(element)
		}
		first, _ := strconv.Atoi(m[1]) // nine digits always fit
		last := first
		if m[2] != "" {
			last, _ = strconv.Atoi(m[2])
		}
		if last < first {
			return nil, notHosts(element)
		}
		for n := first; n <= last; n++ {
			for _, tail := range tails {
				if names = append(names, fmt.Sprintf("%s%0*d%s", element[:at[0]], len(m[1]), n, tail)); len(names) > room {
					return names, nil
				}
			}
		}
	}
	return names, nil
}

package spec

import (
	"regexp"
	"strings"

	"fermata/protocol/typed"
)

// words reads the name of a guest, or a range such as cn[001-004].
func (p place) words() []string { return p.names(wordForm, place.word) }

// nodeNames reads the name of a node, or a range.
func (p place) nodeNames() []string { return p.names(nodeForm, place.nodeName) }

// names reads a range of names that have this form. one reads a single name, and says what is wrong with it.
func (p place) names(form *regexp.Regexp, one func(place) string) []string {
	s, ok := p.text()
	if !ok || !strings.ContainsAny(s, "[,") {
		return []string{one(p)}
	}
	names, err := typed.Hosts(s, maxGuests)
	if err != nil {
		p.problem("%v", err)
		return nil
	}
	valid := len(names) > 0
	for _, name := range names {
		valid = valid && form.MatchString(name)
	}
	if !valid {
		one(p)
		return nil
	}
	return names
}

// pinned deals out lists of nodes. The guests that share a list, in one entry or through defaults, get
// its nodes in order.
type pinned map[place]*nodeList

type nodeList struct{ nodes, guests int }

// next returns the node of the next guest whose key node is at at.
func (p pinned) next(at place, nodes []string) string {
	if len(nodes) == 0 {
		return ""
	}
	if p[at] == nil {
		p[at] = &nodeList{nodes: len(nodes)}
	}
	p[at].guests++
	return nodes[(p[at].guests-1)%len(nodes)]
}

// check refuses a list that does not have one node for each guest, because it might mean "any of these".
func (p pinned) check() {
	for at, list := range p {
		if list.nodes > 1 && list.nodes != list.guests {
			at.problem("names %d nodes, but the number of guests is %d; name one node for each guest, or one for all",
				list.nodes, list.guests)
		}
	}
}

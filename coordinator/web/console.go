package web

import (
	"bytes"
	"context"
	"net/url"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/text"
)

// consoleBytes is how much of the end of a console the page shows.
const consoleBytes = 64 << 10

type consolePage struct {
	Cluster, Guest, Text  string
	Shortened, Incomplete bool
}

func (s Site) console(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	p := consolePage{Cluster: form.Get("cluster"), Guest: form.Get("guest")}
	var end []byte
	req := &api.ConsoleRequest{Cluster: p.Cluster, Guest: p.Guest, Tail: consoleBytes}
	err := s.Operator.Console(req, sink[api.ConsoleChunk]{ctx: ctx, receive: func(c *api.ConsoleChunk) {
		end = append(end, c.GetData()...)
		end = end[max(len(end)-consoleBytes, 0):] // an older agent sends everything
		p.Incomplete = c.GetIncomplete()
		p.Shortened = c.GetOffset()+uint64(len(c.GetData())) > uint64(len(end))
	}})
	if err != nil {
		return nil, err
	}
	if _, whole, _ := bytes.Cut(end, []byte("\n")); p.Shortened && len(whole) > 0 {
		end = whole
	}
	p.Text = printed(end)
	return render(s, "console", p.Cluster+"/"+p.Guest, p)
}

// printed returns output without escape sequences, and without what was overwritten after a carriage return or a
// backspace.
func printed(output []byte) string {
	lines := strings.Split(string(new(text.Filter).Append(nil, output)), "\n")
	for i, line := range lines {
		var cells []rune
		column := 0
		for _, r := range line {
			switch {
			case r == '\r':
				column = 0
			case r == '\b':
				column = max(column-1, 0)
			case column < len(cells):
				cells[column], column = r, column+1
			default:
				cells, column = append(cells, r), column+1
			}
		}
		lines[i] = string(cells)
	}
	return strings.Join(lines, "\n")
}

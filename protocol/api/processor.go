package api

import "slices"

// Processor returns what the node offers under an accelerator, or nil if it does not report that.
func (n *NodeInfo) Processor(accel string) *Processor {
	for _, p := range n.GetQemuSupport().GetProcessors() {
		if p.GetAccel() == accel {
			return p
		}
	}
	return nil
}

// Model returns the model with this name, or nil.
func (p *Processor) Model(name string) *ProcessorModel {
	for _, m := range p.GetModels() {
		if m.GetName() == name {
			return m
		}
	}
	return nil
}

// AddModel appends a model. p.Features must be final.
func (p *Processor) AddModel(name string, has, lacks []string) {
	m := &ProcessorModel{Name: name, Has: make([]byte, (len(p.Features)+7)/8), Lacks: lacks}
	for i, f := range p.Features {
		if slices.Contains(has, f) {
			m.Has[i/8] |= 1 << (i % 8)
		}
	}
	p.Models = append(p.Models, m)
}

// Includes reports whether the model has feature i of its Processor.
func (m *ProcessorModel) Includes(i int) bool {
	return i/8 < len(m.GetHas()) && m.GetHas()[i/8]&(1<<(i%8)) != 0
}

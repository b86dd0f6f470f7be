#include "textflag.h"

// This file computes SHA-256 (FIPS 180-4) of two pages at once, with the SHA extensions. Each
// SHA256RNDS2 needs the result of the one before, so a single page leaves the unit idle half of
// the time.
//
// The first page has its state in X1 (ABEF) and X2 (CDGH), and its message schedule in X3 to X6.
// The second one has X7, X8, and X9 to X12. SHA256RNDS2 reads its message words from X0. X13 and
// X14 are temporaries, and X15 reverses the bytes of each word.

DATA reverse<>+0(SB)/8, $0x0405060700010203
DATA reverse<>+8(SB)/8, $0x0c0d0e0f08090a0b
GLOBL reverse<>(SB), RODATA|NOPTR, $16

// LOAD reads four message words of each page.
#define LOAD(at, a, b) \
	MOVOU  at(SI), a; \
	MOVOU  at(DI), b; \
	PSHUFB X15, a;    \
	PSHUFB X15, b

// FOUR does four rounds of each page. X13 and X14 hold their message words plus the constants.
#define FOUR \
	MOVO        X13, X0;        \
	SHA256RNDS2 X0, X1, X2;     \
	MOVO        X14, X0;        \
	SHA256RNDS2 X0, X7, X8;     \
	PSHUFD      $0x0e, X13, X0; \
	SHA256RNDS2 X0, X2, X1;     \
	PSHUFD      $0x0e, X14, X0; \
	SHA256RNDS2 X0, X8, X7

// ROUNDS does four rounds with the message words a and b, and the constants at an offset.
#define ROUNDS(at, a, b) \
	MOVOU at(AX), X13; \
	MOVO  X13, X14;    \
	PADDL a, X13;      \
	PADDL b, X14;      \
	FOUR

// NEXT replaces the oldest four of sixteen message words, w0, by the next four.
#define NEXT(w0, w1, w2, w3) \
	SHA256MSG1 w1, w0;      \
	MOVO       w3, X13;     \
	PALIGNR    $4, w2, X13; \
	PADDL      X13, w0;     \
	SHA256MSG2 w3, w0

#define SIXTEEN(at) \
	ROUNDS(at+0, X3, X9);    \
	NEXT(X3, X4, X5, X6);    \
	NEXT(X9, X10, X11, X12); \
	ROUNDS(at+16, X4, X10);  \
	NEXT(X4, X5, X6, X3);    \
	NEXT(X10, X11, X12, X9); \
	ROUNDS(at+32, X5, X11);  \
	NEXT(X5, X6, X3, X4);    \
	NEXT(X11, X12, X9, X10); \
	ROUNDS(at+48, X6, X12);  \
	NEXT(X6, X3, X4, X5);    \
	NEXT(X12, X9, X10, X11)

// FOLD adds the state before the block to a register, and keeps the sum for the next block.
#define FOLD(at, x) \
	MOVOU at(DX), X13; \
	PADDL X13, x;      \
	MOVOU x, at(DX)

// func sumPages2(state *[2][8]uint32, a, b *[4096]byte, k, last *[64]uint32)
TEXT ·sumPages2(SB), NOSPLIT, $0-40
	MOVQ  state+0(FP), DX
	MOVQ  a+8(FP), SI
	MOVQ  b+16(FP), DI
	MOVQ  k+24(FP), AX
	MOVOU reverse<>(SB), X15
	MOVOU 0(DX), X1
	MOVOU 16(DX), X2
	MOVOU 32(DX), X7
	MOVOU 48(DX), X8
	MOVQ  $64, CX

block:
	// The next two pages usually follow these. A prefetch never faults.
	PREFETCHT1 8192(SI)
	PREFETCHT1 8192(DI)
	LOAD(0, X3, X9)
	LOAD(16, X4, X10)
	LOAD(32, X5, X11)
	LOAD(48, X6, X12)
	SIXTEEN(0)
	SIXTEEN(64)
	SIXTEEN(128)
	ROUNDS(192, X3, X9)
	ROUNDS(208, X4, X10)
	ROUNDS(224, X5, X11)
	ROUNDS(240, X6, X12)
	FOLD(0, X1)
	FOLD(16, X2)
	FOLD(32, X7)
	FOLD(48, X8)
	ADDQ $64, SI
	ADDQ $64, DI
	DECQ CX
	JNZ  block

	// The block of padding is the same for all pages.
	MOVQ last+32(FP), AX
	MOVQ $16, CX

padding:
	MOVOU (AX), X13
	MOVO  X13, X14
	FOUR
	ADDQ  $16, AX
	DECQ  CX
	JNZ   padding
	FOLD(0, X1)
	FOLD(16, X2)
	FOLD(32, X7)
	FOLD(48, X8)
	RET

// func extendedFeatures() uint32
TEXT ·extendedFeatures(SB), NOSPLIT, $0-4
	MOVL $7, AX
	XORL CX, CX
	CPUID
	MOVL BX, ret+0(FP)
	RET

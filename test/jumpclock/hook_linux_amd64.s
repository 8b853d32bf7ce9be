//go:build jumpclock

#include "textflag.h"

// shifted replaces clock_gettime, and has the calling convention of C. SI points to the result, whose first
// word holds the seconds.
TEXT shifted<>(SB), NOSPLIT|NOFRAME, $0
	PUSHQ SI // This also aligns the stack to 16 bytes.
	MOVQ  ·kernelClock(SB), AX
	CALL  AX
	POPQ  SI
	MOVQ  ·offset(SB), DX
	MOVQ  (DX), DX
	ADDQ  DX, (SI)
	RET

DATA  ·shiftedClock(SB)/8, $shifted<>(SB)
GLOBL ·shiftedClock(SB), NOPTR, $8

/* Groups the code by the compiler's section prefixes, as -z keep-text-section-prefix does, which Zig does not accept.
   The kernel reads and maps a file in pieces of many pages, so code that never runs should not lie between code that does. */
SECTIONS {
    .text.unlikely : { *(.text.unlikely .text.unlikely.*) }
    .text.split : { *(.text.split .text.split.*) }
    .text.hot : { *(.text.hot .text.hot.*) }
} INSERT BEFORE .text;

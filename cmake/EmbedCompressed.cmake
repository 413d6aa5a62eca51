# cmake -D OUTPUT=FILE -D "INPUTS=FILE;..." -P EmbedCompressed.cmake
#
# Joins text files, and writes the members of a C++ initialiser list: a frame of zstd, and the size of its text.
file(WRITE "${OUTPUT}.txt" "")
foreach(input IN LISTS INPUTS)
  file(READ "${input}" text)
  file(APPEND "${OUTPUT}.txt" "${text}")
endforeach()
file(ARCHIVE_CREATE OUTPUT "${OUTPUT}.zst" PATHS "${OUTPUT}.txt" FORMAT raw COMPRESSION Zstd COMPRESSION_LEVEL 9)
file(SIZE "${OUTPUT}.txt" text_size)
file(SIZE "${OUTPUT}.zst" size)
file(READ "${OUTPUT}.zst" frame HEX)
string(REGEX REPLACE "(..)" "\\\\x\\1" frame "${frame}")
file(WRITE "${OUTPUT}" "{\"${frame}\", ${size}}, ${text_size}\n")

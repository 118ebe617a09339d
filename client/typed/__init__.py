"""What the codecs know about the classes of a program: their fields, aliases and unions."""

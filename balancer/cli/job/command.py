"""A command that ends with a program to run. As with flock, the options after the program's name are the program's."""

import click


class JobCommand(click.Command):
    """Its last argument takes the program. Our own options may stand anywhere before that."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = [each for each in self.params if isinstance(each, click.Option)]
        with_value = {name for option in options if not option.is_flag for name in option.opts}
        own_arguments = len(self.params) - len(options) - 1
        words = enumerate(args)
        for position, word in words:
            if word == "--":
                break
            if word in with_value:
                next(words, None)
            elif word == "-" or not word.startswith("-"):
                if not own_arguments:
                    return super().parse_args(ctx, [*args[:position], "--", *args[position:]])
                own_arguments -= 1
        return super().parse_args(ctx, args)
